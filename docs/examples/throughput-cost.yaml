study: throughput-cost
about: throughput of holdfast beside a plain quorum with TLS
setups: [{setup: pg-any1-tls}, {setup: holdfast}]
experiments:
  - {experiment: commit, clients: [8, 32], repeat: 3, seconds: 3, scale: 2}
