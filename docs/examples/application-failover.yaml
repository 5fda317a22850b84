study: application-failover
about: downtime that a stock driver sees through holdfast proxy, and through HAProxy before Patroni
setups: [{setup: holdfast-proxy}, {setup: holdfast-pool}, {setup: patroni-haproxy}]
experiments:
  - {experiment: power-off, setups: [holdfast-proxy], repeat: 3, seconds: 2, after: 3, writers: 4, rate: 300}
  - {experiment: power-off, setups: [patroni-haproxy], repeat: 2, seconds: 2, after: 3, writers: 4, rate: 300}
  - {experiment: switchover, setups: [holdfast-pool], repeat: 3, seconds: 2, after: 3, writers: 4, rate: 300}
