# How long VACUUM takes where the table does not fit into memory.
study: vacuum
about: VACUUM of dead rows all over a table 7.5 times larger than memory, on an instance store and a network volume
setups:
  - setup: pg-single
    disk: instance-nvme
  - setup: pg-single
    disk: gp3-3000
experiments:
  - experiment: vacuum
    repeat: 3
