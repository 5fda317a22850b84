# Times a logical subscriber whose table does not fit in memory.
study: logical-backlog
about: logical replication catch-up of 100 MB of WAL, instance store against network volume
setups:
  - setup: pg-logical
    disk: instance-nvme
  - setup: pg-logical
    disk: gp3-3000
experiments:
  - experiment: logical-backlog
    repeat: 3
