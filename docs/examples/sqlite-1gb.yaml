# Needs Litestream and versitygw.
study: sqlite-1gb
about: automatic failover and restore of a 1 GB SQLite database
setups:
  - setup: holdfast-sqlite-standby
  - setup: holdfast-sqlite
  - setup: sqlite-litestream
experiments:
  - experiment: power-off
    <<: &load {writers: 1, rate: 200, seconds: 2, after: 1, size_mb: [1000]}
    setups: [holdfast-sqlite-standby]
    interval_ms: [250]
  - experiment: site-loss
    <<: *load
    setups: [sqlite-litestream, holdfast-sqlite]
    seconds: 10
