# Three negative controls that promise no loss. The lab must detect a loss in each.
study: selftest
about: check that the lab detects data loss in three unsafe setups
setups:
  - setup: pg-fsync-off
  - setup: pg-commit-off
  - setup: pg-lying-disk
experiments:
  - experiment: power-off
    repeat: 2
    seconds: 3
    after: 2
    writers: 4
    rate: 400
