# Merge this into your prometheus.yml. The alert rules expect the job name "holdfast".
# The agents set the labels "cluster" and "node" themselves.
rule_files:
  - alerts.yml
  - proxy-alerts.yml
scrape_configs:
  - job_name: holdfast
    scrape_interval: 15s
    honor_labels: true
    authorization:
      credentials_file: /etc/prometheus/holdfast.token # a copy of http.token
    static_configs:
      - targets: ["10.0.0.1:7480", "10.0.0.2:7480", "10.0.0.3:7480"]
  - job_name: holdfast-proxy
    scrape_interval: 15s
    honor_labels: true
    authorization:
      credentials_file: /etc/prometheus/holdfast.token
    static_configs:
      - targets: [] # each proxy's http.listen
