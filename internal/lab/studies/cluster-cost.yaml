# Measures the agent's overhead. holdfast replicates over TLS, so pg-any1-tls is the closest match.
study: cluster-cost
about: commit latency of a holdfast cluster against plain quorum replication, with and without TLS
setups:
  - setup: pg-any1
    aa: true
  - setup: pg-any1-tls
  - setup: holdfast
experiments:
  # Many short cells, because the machine's speed drifts by more than the expected difference.
  - experiment: commit
    clients: [1]
    repeat: 24
    seconds: 8
  - experiment: commit
    clients: [8]
    repeat: 6
    seconds: 8
