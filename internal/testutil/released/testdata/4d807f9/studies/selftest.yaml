# Three setups that promise to lose nothing and do: each must be caught.
study: selftest
about: three liars that promise to lose nothing; passes when each is caught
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
