# What a diagnosis on a network volume predicts for a local disk, held against the
# same load there.
study: what-if
about: what diagnose predicts on a network volume for a local disk, and what is then measured there
setups:
  - setup: pg-single
    disk: cloud-volume
  - setup: pg-single
    disk: local-nvme
experiments:
  # A table that fits into memory: the time goes into flushes.
  - experiment: storage-bound
    clients: [4]
    memory: 128
    data_to_ram: 0.1
    seconds: 15
  # One that does not: into page reads, too.
  - experiment: storage-bound
    clients: [4]
    memory: 128
    data_to_ram: 2
    seconds: 15
