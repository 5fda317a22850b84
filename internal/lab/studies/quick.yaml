# A short overview of commit latency and data loss.
study: quick
about: commit latency and power cuts on plain Postgres setups, in under five minutes
setups:
  - setup: pg-single
    disk: local-nvme
  - setup: pg-single
    disk: cloud-volume
  - setup: pg-async
  - setup: pg-any1
experiments:
  - experiment: flush
    setups: [pg-single]
    seconds: 0.3
  - experiment: round-trip
    setups: [pg-any1]
    seconds: 2
  - experiment: commit
    clients: [1, 8]
    seconds: 4
    repeat: 2
    scale: 2
  - experiment: power-off
    setups: [pg-single, pg-any1]
    disks: [local-nvme]
    repeat: 2
    seconds: 3
    after: 4
    writers: 4
    rate: 400
  - experiment: power-off
    setups: [pg-async, pg-any1]
    lag_ms: [1500]
    seconds: 3
    after: 4
    writers: 4
    rate: 400
