# Node a of cluster orders. See docs/reference/configuration.md for all keys.
cluster: orders
node: a
state: /var/lib/holdfast/orders
run: /run/holdfast/orders
identity: /etc/holdfast/orders

# Each commit waits for k standbys. With no standby left, mode "preferred" degrades to
# asynchronous replication and "required" blocks commits.
# Both are read only at bootstrap. Change them later with `holdfast cluster set`.
profile: patient
mode: required
k: 1

# Must be identical on every node.
members:
  - name: a
    address: 10.0.0.1:7400
    postgres: 10.0.0.1:5432
    zone: x
    priority: 2
  - name: b
    address: 10.0.0.2:7400
    postgres: 10.0.0.2:5432
    zone: y
  - name: c
    address: 10.0.0.3:7400
    postgres: 10.0.0.3:5432
    zone: z
  - name: r
    address: 10.0.0.4:7400
    postgres: 10.0.0.4:5432
    reader: true
  - name: w
    address: 10.0.0.5:7400
    witness: true

postgres:
  data: /var/lib/postgresql/holdfast/orders
  user: postgres
  slot_cap: auto # WAL kept for an absent standby: a share of the disk
  settings: # for this host; `holdfast config set` overrides them
    effective_cache_size: "12GB"
    maintenance_work_mem: "1GB"
    shared_buffers: "4GB"
    work_mem: "16MB"
  hba: # pg_hba.conf rules for clients
    - "host all all 127.0.0.0/8 scram-sha-256"
    - "host all all ::1/128 scram-sha-256"
    - "hostssl all all samenet scram-sha-256"
    - "hostssl all all 10.0.0.0/8 scram-sha-256"

# WAL and a daily base backup go to URL/orders and stay for 14 days. Keep it identical on every node.
archive:
  url: file:///var/backups/pg
  full_every: 7d
  verify_every: 7d

# Without this, alarms show only in status and metrics. See docs/notifications.md.
# notify:
#   webhook: URL
#   ping: URL

http:
  listen: 127.0.0.1:7480
