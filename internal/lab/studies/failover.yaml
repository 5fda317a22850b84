# Compares setups with automatic failover.
study: failover
about: downtime and data loss of holdfast and Patroni under power cuts and other faults
setups:
  - setup: holdfast
  - setup: holdfast-fast
  - setup: patroni
  - setup: patroni-fast
  - setup: pg-async
experiments:
  # Measures downtime. The standbys have no lag, so these cuts say little about data loss.
  - experiment: power-off
    setups: [holdfast]
    repeat: 10
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  # Measures data loss. Replication is cut too briefly to trigger a failover.
  # The positive control, pg-async, must lose writes.
  - experiment: power-off
    setups: [holdfast]
    lag_ms: [200]
    repeat: 20
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: power-off
    setups: [pg-async]
    lag_ms: [200]
    repeat: 5
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: power-off
    setups: [holdfast-fast]
    repeat: 10
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: power-off
    setups: [patroni]
    repeat: 3
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: power-off
    setups: [patroni-fast]
    repeat: 3
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  # The other faults. Patroni gets a subset, because each failover takes it half a minute.
  - experiment: postgres-kill
    setups: [holdfast, patroni-fast]
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: freeze
    setups: [holdfast, patroni-fast]
    targets: [host, agent]
    promote: [true]
    reads: 0.2
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: partition
    setups: [holdfast, patroni-fast]
    ways: [both]
    promote: [true]
    reads: 0.2
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: partition
    setups: [holdfast]
    targets: [primary, standby]
    ways: [from-primary, to-primary]
    promote: [true]
    reads: 0.2
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: lose-standbys
    setups: [holdfast, patroni-fast]
    targets: [postgres]
    standbys: [2]
    hold: 13
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: lose-standbys
    setups: [holdfast]
    targets: [host]
    hold: 5
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: double-failure
    setups: [holdfast, patroni-fast]
    targets: [standby, successor]
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: host-lost
    setups: [holdfast, patroni-fast]
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: disk-full
    setups: [holdfast, patroni-fast]
    hold: 5
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: disk-hang
    setups: [holdfast, patroni-fast]
    hold: 5
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: all-off
    setups: [holdfast]
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: switchover
    setups: [holdfast]
    repeat: 5
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: switchover
    setups: [patroni-fast]
    seconds: 2
    after: 3
    writers: 4
    rate: 300
  - experiment: cancel-storm
    setups: [holdfast, patroni-fast]
    seconds: 2
    after: 3
    writers: 8
    rate: 1000
