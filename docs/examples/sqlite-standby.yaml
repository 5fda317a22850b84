study: sqlite-standby
about: commit latency and failover of SQLite with a synchronous standby
setups:
  - setup: sqlite-full
  - {setup: sqlite-full, disk: cloud-volume}
  - setup: holdfast-sqlite-standby
  - setup: holdfast-sqlite-standby-normal
experiments:
  - {experiment: commit, clients: [1], seconds: 4, repeat: 5}
  - experiment: power-off
    setups: [holdfast-sqlite-standby, holdfast-sqlite-standby-normal]
    writers: 1
    rate: 50
    seconds: 2
    after: 1
    bucket_ms: [30]
    repeat: 3
