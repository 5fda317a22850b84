# What each way of replicating costs a commit.
study: replication-modes
about: what a commit costs with each replication mode, and on a network volume
setups:
  - setup: pg-single
    disk: local-nvme
  - setup: pg-async
    disk: local-nvme
  - setup: pg-remote-write
    disk: local-nvme
  - setup: pg-any1
    disk: local-nvme
    aa: true # the reference twice: what differs between equals is the noise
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
