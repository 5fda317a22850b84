study: released
about: ""
place: local
cumulative: false
setups:
- setup: pg-async
  disk: local-nvme
  volume: host-bound
  crash: lose-all
  aa: false
- setup: holdfast
  disk: local-nvme
  volume: host-bound
  crash: lose-all
  aa: false
experiments:
- experiment: commit
  setups:
  - pg-async
  disks: []
  repeat: 1
  seconds: 2.0
  clients:
  - 1
  workload: simple-update
  protocol: simple
  scale: 1
  via: socket
  flush_times:
  - 1.0
  rate: 0.0
- experiment: power-off
  setups: []
  disks: []
  repeat: 1
  seconds: 1.0
  after: 2.0
  writers: 1
  rate: 50.0
  payload: 64
  lag_ms:
  - 200
  repeat_in_load: 1
  reads: 0.0
