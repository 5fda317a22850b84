# Prometheus alert rules for `holdfast sqlite`. They expect the job name "holdfast-sqlite".
# docs/sqlite.md explains each alarm.
groups:
  - name: holdfast-sqlite
    interval: 5s
    rules:
      # generated from internal/alarm
      # No "for": most scrapes of a crash loop fail. The range bridges them.
      - alert: HoldfastSQLiteAlarm
        expr: max_over_time(holdfast_sqlite_alarm{alarm=~"application_failing"}[2m]) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.alarm }} at {{ $labels.instance }}. Run `holdfast sqlite status {{ $labels.replica }}`."

      # One short outage of the bucket pages nobody. Several add up to more than 30 s.
      - alert: HoldfastSQLiteAlarm
        expr: sum_over_time(holdfast_sqlite_alarm{alarm=~"bucket_unreachable|no_role"}[5m:5s]) * 5 > 30
        labels: {severity: critical, waited: 30s of 5m}
        annotations:
          summary: "{{ $labels.alarm }} at {{ $labels.instance }}. Run `holdfast sqlite status {{ $labels.replica }}`."

      # A start or a migration raises some of the other alarms for a moment. Keep "for" above the scrape interval.
      - alert: HoldfastSQLiteAlarm
        expr: holdfast_sqlite_alarm{alarm!~"application_failing|bucket_unreachable|failover_not_ready|no_role|standby_stalled"} == 1
        for: 30s
        labels: {severity: critical, waited: 30s}
        annotations:
          summary: "{{ $labels.alarm }} at {{ $labels.instance }}. Run `holdfast sqlite status {{ $labels.replica }}`."

      # Ordinary work such as a standby's reboot raises these, and they cost no commits.
      - alert: HoldfastSQLiteAlarm
        expr: holdfast_sqlite_alarm{alarm=~"failover_not_ready|standby_stalled"} == 1
        for: 10m
        labels: {severity: critical, waited: 10m}
        annotations:
          summary: "{{ $labels.alarm }} at {{ $labels.instance }}. Run `holdfast sqlite status {{ $labels.replica }}`."
      # end of generated

      - alert: HoldfastSQLiteTwoPrimaries
        expr: sum by (replica) (holdfast_sqlite_primary) > 1
        for: 20s
        labels: {severity: critical}
        annotations:
          summary: "Two hosts accept writes for {{ $labels.replica }}. Stop the one with the lower epoch."

      # Covers hosts that are stuck before their first role, such as in a long restore.
      - alert: HoldfastSQLiteNoPrimary
        expr: sum by (replica) (holdfast_sqlite_primary) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No host accepts writes for {{ $labels.replica }}. Run `holdfast sqlite status {{ $labels.replica }}`."

      # A host has 10 minutes to reboot while another one is the primary.
      - alert: HoldfastSQLiteDown
        expr: >-
          up{job="holdfast-sqlite"} == 0 unless on (instance)
          (last_over_time(holdfast_sqlite_primary[10m]) and on (replica) holdfast_sqlite_primary == 1)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "holdfast at {{ $labels.instance }} does not answer, so its database may not be replicated."
