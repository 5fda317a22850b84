rule_files: [../../../../packaging/monitoring/sqlite-alerts.yml]
evaluation_interval: 5s
tests:
  - interval: 1m
    input_series:
      - {series: 'holdfast_sqlite_alarm{replica="r",instance="a",alarm="replica_lag"}', values: 0 0 1 1}
      - {series: 'holdfast_sqlite_primary{replica="r",instance="a"}', values: 1 1 1 1}
      - {series: 'holdfast_sqlite_primary{replica="r",instance="b"}', values: 0 0 1 1}
      - {series: 'holdfast_sqlite_primary{replica="s",instance="d"}', values: 1 1 0 0}
      - {series: 'up{job="holdfast-sqlite",instance="c"}', values: 1 1 0 0}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 1m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="HoldfastSQLiteAlarm"}', value: 1}
          - {labels: '{alertname="HoldfastSQLiteTwoPrimaries"}', value: 1}
          - {labels: '{alertname="HoldfastSQLiteNoPrimary"}', value: 1}
          - {labels: '{alertname="HoldfastSQLiteDown"}', value: 1}
