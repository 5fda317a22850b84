study: application-failover
about: downtime that a stock driver sees through holdfast proxy
setups: [{setup: holdfast-proxy}, {setup: holdfast-pool}]
experiments:
  - {experiment: power-off, setups: [holdfast-proxy], repeat: 3, seconds: 2, after: 3, writers: 4, rate: 300}
  - {experiment: switchover, setups: [holdfast-pool], repeat: 3, seconds: 2, after: 3, writers: 4, rate: 300}
