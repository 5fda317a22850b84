# The study behind `holdfast demo`.
study: demo
about: one Postgres on a network volume, asynchronous replication and a holdfast cluster
setups:
  - setup: pg-single
    disk: cloud-volume
  - setup: pg-async
  - setup: holdfast
experiments:
  # Many short repetitions narrow a ratio's confidence interval faster than a few long ones.
  - experiment: commit
    clients: [1]
    seconds: 2
    repeat: 8
    scale: 1
  # Standbys on one machine have almost no lag, so a plain power cut would lose nothing.
  # Both replicated setups therefore have replication cut 200 ms before the power.
  - experiment: power-off
    setups: [pg-async, holdfast]
    lag_ms: [200]
    repeat: 2
    seconds: 2
    after: 2.5
    writers: 4
    rate: 300
  # The same load and power cut. A single server has no replication to cut.
  - experiment: power-off
    setups: [pg-single]
    repeat: 2
    seconds: 2
    after: 2.5
    writers: 4
    rate: 300
