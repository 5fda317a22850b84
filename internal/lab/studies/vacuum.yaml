# Times VACUUM when the table does not fit in memory.
study: vacuum
about: VACUUM of a table 7.5 times the memory size, instance store against network volume
setups:
  - setup: pg-single
    disk: instance-nvme
  - setup: pg-single
    disk: gp3-3000
experiments:
  - experiment: vacuum
    repeat: 3
