# Compares the commit latency of replication modes.
study: replication-modes
about: commit latency by replication mode, on local disks and network volumes
setups:
  - setup: pg-single
    disk: local-nvme
  - setup: pg-async
    disk: local-nvme
  - setup: pg-remote-write
    disk: local-nvme
  - setup: pg-any1
    disk: local-nvme
    aa: true # deployed twice to measure the noise
  - setup: pg-single
    disk: cloud-volume
  - setup: pg-any1
    disk: cloud-volume
experiments:
  - experiment: flush
    setups: [pg-single]
    seconds: 0.5
  - experiment: round-trip
    setups: [pg-any1]
    disks: [local-nvme]
    seconds: 5
  - experiment: commit
    clients: [1, 8]
    seconds: 20
    repeat: 5
    scale: 10
