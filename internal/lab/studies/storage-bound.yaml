# Breaks down the latency of random updates when the table does not fit in memory.
study: storage-bound
about: random updates of a table 7.5 times the memory size, instance store against network volume
setups:
  - setup: pg-single
    disk: instance-nvme
  - setup: pg-single
    disk: gp3-3000
experiments:
  # Once without readers, once with eight extra clients that read single rows.
  - experiment: storage-bound
    clients: [64]
    readers: [0, 8]
    seconds: 20
    repeat: 2
