study: patroni-failover
about: Patroni's downtime with its default and its shortest timers, and for a stock driver behind HAProxy
setups: [{setup: patroni}, {setup: patroni-fast}, {setup: patroni-haproxy}]
experiments:
  - {experiment: power-off, repeat: 3, seconds: 2, after: 3, writers: 4, rate: 300}
