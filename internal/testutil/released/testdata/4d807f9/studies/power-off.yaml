# The primary loses its power, again and again.
study: power-off
about: 20 power cuts each of one Postgres and of a quorum, and a positive control
setups:
  - setup: pg-single
  - setup: pg-async
  - setup: pg-any1
experiments:
  - experiment: power-off
    setups: [pg-single]
    repeat: 20
    seconds: 5
    after: 5
    writers: 4
    rate: 500
  # For the times. Nobody is behind when the power goes, so these say little of losses.
  - experiment: power-off
    setups: [pg-any1]
    repeat: 5
    seconds: 5
    after: 5
    writers: 4
    rate: 500
  # For the losses: standbys that are behind. Without that even asynchronous
  # replication loses nothing on one machine, and the test would prove little.
  - experiment: power-off
    setups: [pg-any1]
    lag_ms: [1500]
    repeat: 20
    seconds: 5
    after: 5
    writers: 4
    rate: 500
  # The positive control, which must lose something.
  - experiment: power-off
    setups: [pg-async]
    lag_ms: [1500]
    repeat: 5
    seconds: 5
    after: 5
    writers: 4
    rate: 500
