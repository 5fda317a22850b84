# Runs diagnose on a network volume, then measures the same load on a local disk.
# diagnose samples less often on a slow CPU. In a shorter run, sampling error widens the predicted range.
study: what-if
about: check diagnose's prediction for a local disk against a measurement
setups:
  - setup: pg-single
    disk: cloud-volume
  - setup: pg-single
    disk: local-nvme
experiments:
  # The table fits in memory, so flushes dominate.
  - experiment: storage-bound
    clients: [4]
    memory: 128
    data_to_ram: 0.1
    seconds: 60
  # The table exceeds memory, so page reads matter too.
  - experiment: storage-bound
    clients: [4]
    memory: 128
    data_to_ram: 2
    seconds: 60
