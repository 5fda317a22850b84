study: commit-latency
about: commit latency of holdfast, a plain quorum, and one instance on a local disk or a network volume
setups:
  - {setup: pg-single, disk: local-nvme}
  - {setup: pg-any1-tls, disk: local-nvme}
  - {setup: holdfast, disk: local-nvme}
  - {setup: pg-single, disk: cloud-volume}
experiments:
  - {experiment: commit, clients: [1], seconds: 3, scale: 2, repeat: 10}
