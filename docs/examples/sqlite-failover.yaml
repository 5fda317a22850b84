study: sqlite-failover
setups: [{setup: holdfast-sqlite-auto}]
experiments:
  - {experiment: power-off, interval_ms: [250], writers: 1, rate: 200, seconds: 2, after: 0.5, repeat: 6}
