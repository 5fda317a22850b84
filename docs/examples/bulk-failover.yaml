study: bulk-failover
about: downtime through holdfast proxy while the client writes 10 MB a second
setups: [{setup: holdfast-proxy}]
experiments:
  - {experiment: power-off, repeat: 3, seconds: 3, after: 2, writers: 4, rate: 160, payload: 65536}
