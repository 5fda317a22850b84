# Reproduces "SQLite with Litestream on Hetzner Cloud" (2026), and adds holdfast sqlite.
study: published-sqlite
about: the published SQLite study, with holdfast sqlite added; needs Litestream and versitygw
setups:
  - setup: sqlite-full
  - {setup: sqlite-full, disk: cloud-volume}
  - setup: sqlite-normal
  - {setup: sqlite-normal, disk: cloud-volume}
  - setup: sqlite-litestream
  - setup: sqlite-litestream-normal
  - setup: sqlite-litestream-follow
  - setup: holdfast-sqlite
  - setup: holdfast-sqlite-auto
  - setup: holdfast-sqlite-sync
  - setup: holdfast-sqlite-standby
  - setup: holdfast-sqlite-standby-normal
  # Skipped without rqlited on the PATH.
  - setup: rqlite
  - setup: rqlite-queue
experiments:
  - experiment: flush
    setups: [sqlite-full]
  - experiment: commit
    interval_ms: [250]
    seconds: 4
    repeat: 5
  - experiment: power-off
    <<: &load {writers: 1, rate: 200, seconds: 2, after: 1}
    setups: [sqlite-full, sqlite-normal]
    repeat: 3
  - experiment: power-off
    <<: *load
    setups: [sqlite-litestream, sqlite-litestream-follow, holdfast-sqlite]
    interval_ms: [1000, 250]
    repeat: 4
  - experiment: power-off
    <<: *load
    setups: [sqlite-litestream-normal]
    interval_ms: [1000]
    repeat: 4
  # Promotion of a large database, both at the published interval.
  - experiment: power-off
    <<: *load
    setups: &followers [sqlite-litestream-follow, holdfast-sqlite]
    interval_ms: [1000]
    size_mb: [1000]
  # Automatic failover, which includes the time to detect the failure.
  - experiment: power-off
    <<: *load
    setups: [holdfast-sqlite-auto, holdfast-sqlite-sync, holdfast-sqlite-standby, holdfast-sqlite-standby-normal]
    interval_ms: [250]
    repeat: 3
  - experiment: power-off
    <<: *load
    setups: [holdfast-sqlite-auto]
    interval_ms: [250]
    size_mb: [1000]
  # A primary that is cut off must confirm nothing that its successor lacks.
  - experiment: partition
    <<: *load
    setups: [holdfast-sqlite-sync, holdfast-sqlite-standby]
    promote: [true]
    hold: 1
  - experiment: standby-reads
    setups: *followers
    interval_ms: [1000, 250]
    seconds: 20
  # Restore time, bucket size and requests.
  - experiment: site-loss
    <<: *load
    setups: [sqlite-litestream, holdfast-sqlite]
    size_mb: [100, 1000]
    seconds: 10
  - experiment: bucket-outage
    <<: *load
    setups: [sqlite-litestream, holdfast-sqlite]
    hold: 72
  - experiment: power-off
    <<: *load
    setups: [rqlite, rqlite-queue]
    repeat: 3
  # Two of three voters down: which read levels still answer.
  - experiment: lose-standbys
    <<: *load
    setups: [rqlite]
    standbys: [2]
    hold: 5
  - experiment: site-loss
    <<: *load
    setups: [rqlite]
