# Node a of the cluster orders. docs/node.md explains every key.
cluster: orders
node: a
state: /var/lib/holdfast/orders
run: /run/holdfast/orders
identity: /etc/holdfast/orders
profile: fast
mode: required
k: 1

# The same on every node.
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
  # settings:
  #   shared_buffers: 2GB
  hba: # who may connect while the door is open
    - "host all all samenet scram-sha-256"

http:
  listen: 127.0.0.1:7480
