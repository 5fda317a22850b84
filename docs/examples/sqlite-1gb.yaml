# The 1 GB cells of published-sqlite: promotion, automatic failover and restore. Needs Litestream and versitygw.
study: sqlite-1gb
about: promotion, automatic failover and restore of a 1 GB SQLite database
setups:
  - setup: sqlite-litestream
  - setup: sqlite-litestream-follow
  - setup: holdfast-sqlite
  - setup: holdfast-sqlite-auto
experiments:
  - experiment: power-off
    <<: &load {writers: 1, rate: 200, seconds: 2, after: 1, size_mb: [1000]}
    setups: [sqlite-litestream-follow, holdfast-sqlite]
    interval_ms: [1000]
  - experiment: power-off
    <<: *load
    setups: [holdfast-sqlite-auto]
    interval_ms: [250]
  - experiment: site-loss
    <<: *load
    setups: [sqlite-litestream, holdfast-sqlite]
    seconds: 10
