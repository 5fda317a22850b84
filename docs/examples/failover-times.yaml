study: failover-times
setups:
  - setup: holdfast
experiments:
  - {experiment: power-off, repeat: 10, seconds: 2, after: 3, writers: 4, rate: 300}
  - {experiment: switchover, repeat: 5, seconds: 2, after: 3, writers: 4, rate: 300}
