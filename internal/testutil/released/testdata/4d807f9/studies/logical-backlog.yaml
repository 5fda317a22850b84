# How long a logical subscriber takes to catch up where its table does not fit
# into memory.
study: logical-backlog
about: a subscriber catches up with 100 MB of WAL, on an instance store and on a network volume
setups:
  - setup: pg-logical
    disk: instance-nvme
  - setup: pg-logical
    disk: gp3-3000
experiments:
  - experiment: logical-backlog
    repeat: 3
