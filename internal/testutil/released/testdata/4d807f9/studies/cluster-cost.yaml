# What it costs that somebody watches: our own cluster beside the same quorum without it,
# and beside one whose streams are encrypted as ours are.
study: cluster-cost
about: what a commit costs with our own cluster, beside pg-any1 (twice, as an A/A pair) and pg-any1-tls
setups:
  - setup: pg-any1
    aa: true
  - setup: pg-any1-tls
  - setup: holdfast
experiments:
  # Many short cells: a machine's speed drifts by more than what is looked for.
  - experiment: commit
    clients: [1]
    repeat: 24
    seconds: 8
  - experiment: commit
    clients: [8]
    repeat: 6
    seconds: 8
