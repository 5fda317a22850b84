# For `promtool test rules`. Each series is healthy for an hour and then faulty.
rule_files: [../../../../packaging/monitoring/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'holdfast_primary_open{cluster="c", node="a"}', values: 1+0x60 0+0x70}
      - {series: 'holdfast_primary_open{cluster="c", node="b"}', values: 0+0x60 0+0x70}
    alert_rule_test:
      - {alertname: HoldfastNoPrimary, eval_time: 61m}
      - alertname: HoldfastNoPrimary
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, severity: critical}
            exp_annotations: {summary: "No node of c accepts writes. Run `holdfast status`."}

  - interval: 1m
    input_series:
      - {series: 'up{job="holdfast", instance="a"}', values: 1+0x60 0+0x70}
      - {series: 'up{job="other"}', values: 0+0x60 0+0x70}
    alert_rule_test:
      - {alertname: HoldfastAgentDown, eval_time: 61m}
      - alertname: HoldfastAgentDown
        eval_time: 125m
        exp_alerts:
          - exp_labels: {job: holdfast, instance: a, severity: critical}
            exp_annotations: {summary: "The agent at a does not answer, which can block a failover."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_up{cluster="c", node="a", job="holdfast"}', values: 1+0x60 stale}
    alert_rule_test:
      - {alertname: HoldfastMetricsMissing, eval_time: 61m}
      - alertname: HoldfastMetricsMissing
        eval_time: 125m
        exp_alerts:
          - exp_labels: {job: holdfast, severity: warning}
            exp_annotations: {summary: "The job holdfast collects no metrics. Check its targets and token."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_failover_ready{cluster="c", node="a"}', values: 0+0x60 0+0x70}
      - {series: 'holdfast_alarm{cluster="c", node="a", kind="failover-not-ready"}', values: 1+0x60 1+0x70}
      - {series: 'holdfast_paused{cluster="c", node="a"}', values: 1+0x60 0+0x70}
      - {series: 'holdfast_failover_ready{cluster="single"}', values: 0+0x60 0+0x70}
    alert_rule_test:
      - {alertname: HoldfastFailoverNotReady, eval_time: 61m}
      - alertname: HoldfastFailoverNotReady
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, severity: critical}
            exp_annotations: {summary: "c could not fail over now. `holdfast status` gives the reason."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_alarm{cluster="c", node="a", kind="degraded"}', values: 0+0x60 1+0x70}
      - {series: 'holdfast_alarm{cluster="single", kind="degraded"}', values: 1+0x60 1+0x70}
      - {series: 'holdfast_alarm{cluster="single", kind="failover-not-ready"}', values: 0+0x60 0+0x70}
    alert_rule_test:
      - {alertname: HoldfastDegraded, eval_time: 61m}
      - alertname: HoldfastDegraded
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, severity: critical}
            exp_annotations: {summary: "c has no synchronous standby. Losing the primary would lose commits."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_sync_members{cluster="c", node="a"}', values: 2+0x60 1+0x70}
    alert_rule_test:
      - {alertname: HoldfastFewerStandbys, eval_time: 61m}
      - alertname: HoldfastFewerStandbys
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, severity: warning}
            exp_annotations: {summary: "c has fewer synchronous standbys than within the last day."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_alarm{cluster="c", node="a", kind="disk"}', values: 0+0x60 1+0x70}
      - {series: 'holdfast_alarm{cluster="c", node="a", kind="disk-space"}', values: 1+0x60 1+0x70}
    alert_rule_test:
      - {alertname: HoldfastCriticalAlarm, eval_time: 61m}
      - alertname: HoldfastCriticalAlarm
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, node: a, kind: disk, severity: critical}
            exp_annotations: {summary: "c/a has the alarm disk. Run `holdfast status`."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_alarm{cluster="c", node="a", kind="disk-space"}', values: 0+0x60 1+0x70}
      - {series: 'holdfast_alarm{cluster="c", node="a", kind="disk"}', values: 1+0x60 1+0x70}
    alert_rule_test:
      - {alertname: HoldfastAlarm, eval_time: 61m}
      - alertname: HoldfastAlarm
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, node: a, kind: disk-space, severity: warning}
            exp_annotations: {summary: "c/a has the alarm disk-space. Run `holdfast status`."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_postgres_running{cluster="c", node="a"}', values: 1+0x60 0+0x70}
      - {series: 'holdfast_disk_size_bytes{cluster="c", node="a", volume="data"}', values: 9+0x60 9+0x70}
      - {series: 'holdfast_postgres_running{cluster="c", node="witness"}', values: 0+0x60 0+0x70}
    alert_rule_test:
      - {alertname: HoldfastPostgresDown, eval_time: 61m}
      - alertname: HoldfastPostgresDown
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, node: a, severity: warning}
            exp_annotations: {summary: "Postgres is not running on c/a."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_paused{cluster="c", node="a"}', values: 0+0x60 1+0x70}
    alert_rule_test:
      - {alertname: HoldfastPaused, eval_time: 61m}
      - alertname: HoldfastPaused
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, severity: warning}
            exp_annotations: {summary: "Automatic failover of c is still paused. Run `holdfast resume`."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_epoch_changes_total{cluster="c", node="a"}', values: 9+0x60 9+1x70}
    alert_rule_test:
      - {alertname: HoldfastFrequentElections, eval_time: 61m}
      - alertname: HoldfastFrequentElections
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, severity: warning}
            exp_annotations: {summary: "c had more than five elections in 30 minutes."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_wal_end_bytes{cluster="c", node="b"}', values: 1e9+0x60 3e9+0x70}
      - {series: 'holdfast_primary_open{cluster="c", node="b"}', values: 1+0x60 1+0x70}
      - {series: 'holdfast_wal_replayed_bytes{cluster="c", node="a"}', values: 1e9+0x60 1e9+0x70}
    alert_rule_test:
      - {alertname: HoldfastReplayLag, eval_time: 61m}
      - alertname: HoldfastReplayLag
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, node: a, severity: warning}
            exp_annotations: {summary: "c/a has over 1 GB of WAL to replay, which delays a failover."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_lowered_commits{cluster="c", node="a"}', values: 0+0x60 1+0x70}
    alert_rule_test:
      - {alertname: HoldfastUnsafeCommits, eval_time: 61m}
      - alertname: HoldfastUnsafeCommits
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, severity: warning}
            exp_annotations: {summary: "A role or database of c lowers synchronous_commit. A failover may lose its commits."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_disk_free_bytes{cluster="c", node="a", volume="data"}', values: 6+0x60 4+0x70}
      - {series: 'holdfast_disk_size_bytes{cluster="c", node="a", volume="data"}', values: 100+0x60 100+0x70}
    alert_rule_test:
      - {alertname: HoldfastDiskAlmostFull, eval_time: 61m}
      - alertname: HoldfastDiskAlmostFull
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, node: a, volume: data, severity: critical}
            exp_annotations: {summary: "The data disk of c/a has less than 5% free."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_disk_until_full_seconds{cluster="c", node="a", volume="data"}', values: 200000+0x60 100000+0x70}
      - {series: 'holdfast_alarm{cluster="c", node="a", kind="disk-space"}', values: 1+0x60 1+0x70}
    alert_rule_test:
      - {alertname: HoldfastDiskFullSoon, eval_time: 61m}
      - alertname: HoldfastDiskFullSoon
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, node: a, volume: data, severity: critical}
            exp_annotations: {summary: "The data disk of c/a will be full within two days."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_certificate_expiry_timestamp_seconds{cluster="c", node="a", kind="ca"}', values: 608430+0x60 608430+0x70}
    alert_rule_test:
      - {alertname: HoldfastCertificateExpiresSoon, eval_time: 61m}
      - alertname: HoldfastCertificateExpiresSoon
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, node: a, kind: ca, severity: critical}
            exp_annotations: {summary: "The ca certificate of c/a expires within a week. Run `holdfast status`."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_archive_lag_seconds{cluster="c", node="a"}', values: 60+0x60 1000+0x70}
    alert_rule_test:
      - {alertname: HoldfastArchiveLag, eval_time: 61m}
      - alertname: HoldfastArchiveLag
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, severity: critical}
            exp_annotations: {summary: "The WAL archive of c is more than 15 minutes behind."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_backup_last_timestamp_seconds{cluster="c", node="a"}', values: -169170+0x60 -169170+0x70}
    alert_rule_test:
      - {alertname: HoldfastBackupTooOld, eval_time: 61m}
      - alertname: HoldfastBackupTooOld
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, severity: warning}
            exp_annotations: {summary: "c has no base backup from the last two days."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_pending_restart{cluster="c", node="a"}', values: 0+0x60 1+0x70}
    alert_rule_test:
      - {alertname: HoldfastRestartPending, eval_time: 61m}
      - alertname: HoldfastRestartPending
        eval_time: 125m
        exp_alerts:
          - exp_labels: {cluster: c, severity: warning}
            exp_annotations: {summary: "c has changes that need `holdfast restart --rolling`."}
