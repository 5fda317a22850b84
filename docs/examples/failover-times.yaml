# Quorum mode needs Patroni 4.
study: failover-times
about: downtime of holdfast and Patroni, for a stock driver behind a proxy and for a client that probes every server
setups:
  - setup: holdfast-proxy
  - setup: holdfast
  - setup: patroni-quorum-haproxy
  - setup: patroni
  - setup: patroni-fast
experiments:
  - experiment: power-off
    <<: &load {seconds: 2, after: 3, writers: 4, rate: 300}
    setups: [holdfast-proxy, holdfast]
    repeat: 10
  - experiment: power-off
    <<: *load
    setups: [patroni-quorum-haproxy, patroni, patroni-fast]
    repeat: 3
  - experiment: switchover
    <<: *load
    setups: [holdfast, patroni]
    repeat: 3
