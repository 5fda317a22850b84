# Prometheus alert rules for `holdfast proxy`. They expect the job name "holdfast-proxy".
groups:
  - name: holdfast-proxy
    rules:
      - alert: HoldfastProxyDown
        expr: up{job="holdfast-proxy"} == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The proxy at {{ $labels.instance }} does not answer, so its application may have no database."

      - alert: HoldfastProxyUnhealthy
        expr: holdfast_proxy_healthy == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The proxy at {{ $labels.instance }} cannot serve its clients, or does not hear the primary of {{ $labels.cluster }}. See its /health."

      - alert: HoldfastProxyRefusesClients
        expr: increase(holdfast_proxy_refused_total{reason!~"invalid|idle"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The proxy at {{ $labels.instance }} refused clients: {{ $labels.reason }}."

      - alert: HoldfastProxyMissesAgents
        expr: holdfast_proxy_agents_connected < holdfast_proxy_members
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The proxy at {{ $labels.instance }} does not hear every agent of {{ $labels.cluster }}, and could miss a failover."

      - alert: HoldfastProxyPoolExhausted
        expr: increase(holdfast_proxy_pool_timeouts_total[5m]) > 0 or min_over_time(holdfast_proxy_pool_longest_wait_seconds[1m]) > 1
        labels: {severity: warning}
        annotations:
          summary: "Pooled clients at {{ $labels.instance }} wait too long for a server connection. Look for long transactions, or raise pool_size or Postgres's max_connections."

      - alert: HoldfastProxyLoginsRefused
        expr: increase(holdfast_proxy_pool_refused_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Pooled logins at {{ $labels.instance }} were refused. `holdfast status` and the proxy's log have the reason."

      - alert: HoldfastProxyCertificateExpiresSoon
        expr: holdfast_proxy_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The pool_tls certificate at {{ $labels.instance }} expires within a week. Renew its files. If you have, see the proxy's log."
