study: cost
setups: [{setup: pg-any1-tls}, {setup: holdfast}]
experiments:
  - {experiment: commit, clients: 1, repeat: 10, seconds: 3, scale: 1}
