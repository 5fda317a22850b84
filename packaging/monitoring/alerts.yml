# Prometheus alert rules for holdfast. Page on severity "critical".
# docs/cluster/troubleshooting.md explains each alarm.
groups:
  - name: holdfast
    interval: 15s
    rules:
      - alert: HoldfastNoPrimary
        expr: max by (cluster) (holdfast_primary_open) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.cluster }} accepts writes. Run `holdfast status`."

      - alert: HoldfastAgentDown
        expr: up{job="holdfast"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The agent at {{ $labels.instance }} does not answer, which can block a failover."

      - alert: HoldfastMetricsMissing
        expr: absent(holdfast_up{job="holdfast"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The job holdfast collects no metrics. Check its targets and token."

      - alert: HoldfastFailoverNotReady
        expr: >-
          min by (cluster) (holdfast_failover_ready) == 0
          and on (cluster) holdfast_alarm{kind="failover-not-ready"} == 1
          unless on (cluster) holdfast_paused == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }} could not fail over now. `holdfast status` gives the reason."

      - alert: HoldfastDegraded
        expr: >-
          max by (cluster) (holdfast_alarm{kind="degraded"}) == 1
          unless max by (cluster) (holdfast_alarm{kind="failover-not-ready"}) == 0 # no standby is configured
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }} has no synchronous standby. Losing the primary would lose commits."

      - alert: HoldfastFewerStandbys
        expr: min by (cluster) (holdfast_sync_members) < max by (cluster) (max_over_time(holdfast_sync_members[1d]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }} has fewer synchronous standbys than within the last day."

      # generated from internal/alarm
      - alert: HoldfastCriticalAlarm
        expr: holdfast_alarm{kind=~"amnesiac|archive-diverged|archive-gap|archive-unrestorable|backup-verify-failed|cannot-lead|commits-lost|connections-full|data-set-aside|data-went-back|databases-read-only|disk|disk-reserve|duplicate-name|hook-failed|locale-missing|logins-fail|no-promotion|no-register|pages-damaged|preload-fails|rows-lost|server-cert|service-update|stalled|wraparound"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}/{{ $labels.node }} has the alarm {{ $labels.kind }}. Run `holdfast status`."

      - alert: HoldfastAlarm
        expr: holdfast_alarm{kind!~"amnesiac|archive-diverged|archive-gap|archive-unrestorable|backup-verify-failed|cannot-lead|commits-lost|connections-full|data-set-aside|data-went-back|databases-read-only|disk|disk-reserve|duplicate-name|hook-failed|locale-missing|logins-fail|no-promotion|no-register|pages-damaged|preload-fails|rows-lost|server-cert|service-update|stalled|wraparound|degraded|failover-not-ready"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}/{{ $labels.node }} has the alarm {{ $labels.kind }}. Run `holdfast status`."
      # end of generated

      - alert: HoldfastPostgresDown
        expr: holdfast_postgres_running == 0 and on (cluster, node) holdfast_disk_size_bytes{volume="data"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Postgres is not running on {{ $labels.cluster }}/{{ $labels.node }}."

      - alert: HoldfastPaused
        expr: max by (cluster) (holdfast_paused) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Automatic failover of {{ $labels.cluster }} is still paused. Run `holdfast resume`."

      - alert: HoldfastFrequentElections
        expr: max by (cluster) (increase(holdfast_epoch_changes_total[30m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }} had more than five elections in 30 minutes."

      - alert: HoldfastReplayLag
        expr: >-
          max by (cluster) (holdfast_wal_end_bytes and holdfast_primary_open == 1)
          - on (cluster) group_right holdfast_wal_replayed_bytes > 1e9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}/{{ $labels.node }} has over 1 GB of WAL to replay, which delays a failover."

      - alert: HoldfastUnsafeCommits
        expr: max by (cluster) (holdfast_lowered_commits) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A role or database of {{ $labels.cluster }} lowers synchronous_commit. A failover may lose its commits."

      - alert: HoldfastDiskAlmostFull
        expr: holdfast_disk_free_bytes / holdfast_disk_size_bytes < 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.volume }} disk of {{ $labels.cluster }}/{{ $labels.node }} has less than 5% free."

      - alert: HoldfastDiskFullSoon
        expr: >-
          holdfast_disk_until_full_seconds < 2 * 86400
          and on (cluster, node) holdfast_alarm{kind="disk-space"} == 1
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.volume }} disk of {{ $labels.cluster }}/{{ $labels.node }} will be full within two days."

      - alert: HoldfastCertificateExpiresSoon
        expr: holdfast_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.kind }} certificate of {{ $labels.cluster }}/{{ $labels.node }} expires within a week. Run `holdfast status`."

      - alert: HoldfastArchiveLag
        expr: max by (cluster) (holdfast_archive_lag_seconds) > 900
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The WAL archive of {{ $labels.cluster }} is more than 15 minutes behind."

      - alert: HoldfastBackupTooOld
        expr: time() - max by (cluster) (holdfast_backup_last_timestamp_seconds) > 2 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }} has no base backup from the last two days."

      - alert: HoldfastRestartPending
        expr: max by (cluster) (holdfast_pending_restart) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }} has changes that need `holdfast restart --rolling`."
