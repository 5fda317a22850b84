# Injects faults into the primary, the standbys and the network.
study: faults
about: power cuts, restarts, freezes and partitions on plain Postgres setups
setups:
  - setup: pg-single
  - setup: pg-any1
  - setup: pg-async
experiments:
  - experiment: power-off
    setups: [pg-single, pg-any1]
    repeat: 3
    seconds: 3
    after: 4
    writers: 4
    rate: 400
  - experiment: power-off
    setups: [pg-async]
    lag_ms: [1500]
    seconds: 3
    after: 4
    writers: 4
    rate: 400
  - experiment: power-off
    setups: [pg-any1]
    repeat_in_load: 5
    seconds: 3
    after: 3
    writers: 4
    rate: 400
  - experiment: host-lost
    setups: [pg-single, pg-any1]
    repeat: 3
    seconds: 3
    after: 4
    writers: 4
    rate: 400
  - experiment: restart
    setups: [pg-single, pg-any1]
    repeat: 3
    seconds: 3
    after: 4
    writers: 4
    rate: 400
  - experiment: standby-power-off
    setups: [pg-any1]
    repeat: 3
    seconds: 3
    after: 4
    writers: 4
    rate: 400
  - experiment: lose-standbys
    setups: [pg-any1, pg-async]
    repeat: 2
    hold: 4
    seconds: 3
    after: 4
    writers: 4
    rate: 400
  - experiment: all-off
    setups: [pg-single, pg-any1]
    repeat: 3
    seconds: 3
    after: 4
    writers: 4
    rate: 400
  - experiment: freeze
    setups: [pg-single, pg-any1]
    repeat: 3
    hold: 4
    reads: 0.2
    seconds: 3
    after: 4
    writers: 4
    rate: 400
  - experiment: freeze
    setups: [pg-async]
    promote: [true]
    hold: 4
    reads: 0.2
    seconds: 3
    after: 4
    writers: 4
    rate: 400
  - experiment: partition
    setups: [pg-single, pg-any1]
    repeat: 3
    hold: 4
    reads: 0.2
    seconds: 3
    after: 4
    writers: 4
    rate: 400
  # The old primary keeps acknowledging writes from local clients, and those writes are lost.
  - experiment: partition
    setups: [pg-async]
    ways: [both]
    promote: [true]
    hold: 4
    reads: 0.2
    seconds: 3
    after: 4
    writers: 4
    rate: 400
