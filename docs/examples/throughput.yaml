# Only one setup runs at a time, so holdfast's figure includes the cost of its agents.
study: throughput
about: throughput of holdfast beside a plain quorum with TLS
setups:
  - {setup: pg-any1-tls, disk: local-nvme}
  - {setup: holdfast, disk: local-nvme}
experiments:
  - {experiment: commit, clients: [8, 32], seconds: 5, scale: 4, repeat: 20}
