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

  - name: a first start, a deploy and a reboot page nobody
    interval: 15s
    input_series:
      - {series: 'holdfast_sqlite_alarm{alarm="no_primary"}', values: 0 1 0x60}
      - {series: 'holdfast_sqlite_alarm{alarm="no_role"}', values: 0 1 0x60}
      - {series: 'holdfast_sqlite_alarm{alarm="replica_lag"}', values: 0 1 0x60}
      - {series: 'holdfast_sqlite_alarm{alarm="write_locked"}', values: 0 1 0x60}
      - {series: 'holdfast_sqlite_alarm{alarm="not_restorable"}', values: 1 0x60}
      - {series: 'holdfast_sqlite_alarm{alarm="failover_not_ready"}', values: 0 1x20 0x40}
      - {series: 'holdfast_sqlite_alarm{alarm="standby_stalled"}', values: 0 1x20 0x40}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[15m])', eval_time: 15m, exp_samples: []}

  - name: the same alarms page if they last
    interval: 15s
    input_series:
      - {series: 'holdfast_sqlite_alarm{alarm="no_primary"}', values: 1x60}
      - {series: 'holdfast_sqlite_alarm{alarm="no_role"}', values: 1x60}
      - {series: 'holdfast_sqlite_alarm{alarm="write_locked"}', values: 1x60}
      - {series: 'holdfast_sqlite_alarm{alarm="not_restorable"}', values: 1x60}
      - {series: 'holdfast_sqlite_alarm{alarm="failover_not_ready"}', values: 1x60}
      - {series: 'holdfast_sqlite_alarm{alarm="standby_stalled"}', values: 1x60}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 30s, exp_samples: [{value: 4}]}
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 10m, exp_samples: [{value: 6}]}

  - name: only a host that is covered by a primary may be down for a while
    interval: 15s
    input_series:
      - {series: 'holdfast_sqlite_primary{replica="r",instance="successor"}', values: 0 1x60}
      - {series: 'holdfast_sqlite_primary{replica="r",instance="replaced"}', values: 1 stale}
      - {series: 'holdfast_sqlite_primary{replica="s",instance="alone"}', values: 1 stale}
      - {series: 'up{job="holdfast-sqlite",instance="replaced"}', values: 1 0x60}
      - {series: 'up{job="holdfast-sqlite",instance="alone"}', values: 1 0x60}
    promql_expr_test:
      - {expr: &firing 'count by (instance) (ALERTS{alertstate="firing"})', eval_time: 45s, exp_samples: [&alone {labels: '{instance="alone"}', value: 1}]}
      - {expr: *firing, eval_time: 9m, exp_samples: [*alone]}
      - {expr: *firing, eval_time: 11m, exp_samples: [*alone, {labels: '{instance="replaced"}', value: 1}]}

  - name: a crash loop pages at its first scrape
    input_series:
      - {series: 'holdfast_sqlite_alarm{alarm="application_failing"}', values: 1 stale}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 0s, exp_samples: [{value: 1}]}

  - name: a crash loop is one alert, although most scrapes fail
    interval: 15s
    input_series:
      - {series: 'holdfast_sqlite_alarm{alarm="application_failing"}', values: 1 stale _x3 1 stale _x3 1 0x20}
    promql_expr_test:
      - {expr: 'max_over_time(absent(ALERTS{alertstate="firing"})[150s:5s])', eval_time: 150s, exp_samples: []}
      - {expr: ALERTS, eval_time: 5m, exp_samples: []}

  - name: a short outage of the bucket pages only if it keeps returning
    interval: 15s
    input_series:
      - {series: 'holdfast_sqlite_alarm{instance="once",alarm="bucket_unreachable"}', values: 0 1 1 0x40}
      - {series: 'holdfast_sqlite_alarm{instance="flaky",alarm="bucket_unreachable"}', values: 0 1 0x3 1 0x3 1 0x30}
      - {series: 'holdfast_sqlite_alarm{instance="flaky",alarm="no_role"}', values: 0 1 0x3 1 0x3 1 0x30}
    promql_expr_test:
      - expr: count by (instance) (count_over_time(ALERTS{alertstate="firing"}[10m]))
        eval_time: 10m
        exp_samples: [{labels: '{instance="flaky"}', value: 2}]
      - {expr: ALERTS, eval_time: 10m, exp_samples: []}
