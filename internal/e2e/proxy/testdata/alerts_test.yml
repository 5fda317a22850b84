rule_files: [../../../../packaging/monitoring/proxy-alerts.yml]
evaluation_interval: 15s
tests:
  - name: a failover and a port scan raise nothing
    interval: 15s
    input_series:
      - {series: 'up{job="holdfast-proxy",instance="p"}', values: 1x60}
      - {series: 'holdfast_proxy_healthy{instance="p"}', values: 1 1 0 1x57}
      - {series: 'holdfast_proxy_agents_connected{instance="p"}', values: 3 3 2x20 3x37}
      - {series: 'holdfast_proxy_members{instance="p"}', values: 3x60}
      - {series: 'holdfast_proxy_refused_total{instance="p",reason="invalid"}', values: 0+1x60}
      - {series: 'holdfast_proxy_pool_longest_wait_seconds{instance="p"}', values: 0 0 2 0x57}
      - {series: 'holdfast_proxy_certificate_expiry_timestamp_seconds{instance="p"}', values: 700000x60}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[15m])', eval_time: 15m}
  - name: each rule fires
    interval: 15s
    input_series:
      - {series: 'up{job="holdfast-proxy",instance="q"}', values: 0x60}
      - {series: 'holdfast_proxy_healthy{instance="p"}', values: 0x60}
      - {series: 'holdfast_proxy_agents_connected{instance="p"}', values: 2x60}
      - {series: 'holdfast_proxy_members{instance="p"}', values: 3x60}
      - {series: 'holdfast_proxy_refused_total{instance="p",reason="hold_timeout"}', values: 0x50 1x9}
      - {series: 'holdfast_proxy_pool_timeouts_total{instance="p"}', values: 0x50 1x9}
      - {series: 'holdfast_proxy_certificate_expiry_timestamp_seconds{instance="p"}', values: 600000x60}
      - {series: 'holdfast_proxy_pool_refused_total{instance="p"}', values: 0x50 1x9}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="HoldfastProxyDown"}', value: 1}
          - {labels: '{alertname="HoldfastProxyUnhealthy"}', value: 1}
          - {labels: '{alertname="HoldfastProxyRefusesClients"}', value: 1}
          - {labels: '{alertname="HoldfastProxyMissesAgents"}', value: 1}
          - {labels: '{alertname="HoldfastProxyPoolExhausted"}', value: 1}
          - {labels: '{alertname="HoldfastProxyLoginsRefused"}', value: 1}
          - {labels: '{alertname="HoldfastProxyCertificateExpiresSoon"}', value: 1}
