# Cuts the primary's power repeatedly.
study: power-off
about: 20 power cuts each on a single server and on quorum replication, with a positive control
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
  # Measures downtime. The standbys have no lag, so these cuts say little about data loss.
  - experiment: power-off
    setups: [pg-any1]
    repeat: 5
    seconds: 5
    after: 5
    writers: 4
    rate: 500
  # Measures data loss with lagging standbys. Without lag, even asynchronous
  # replication loses nothing on one machine.
  - experiment: power-off
    setups: [pg-any1]
    lag_ms: [1500]
    repeat: 20
    seconds: 5
    after: 5
    writers: 4
    rate: 500
  # Positive control: must lose writes.
  - experiment: power-off
    setups: [pg-async]
    lag_ms: [1500]
    repeat: 5
    seconds: 5
    after: 5
    writers: 4
    rate: 500
