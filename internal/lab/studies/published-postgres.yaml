# Reproduces "Postgres with CloudNativePG on Hetzner Cloud and Kubernetes" (2026), and adds
# holdfast and the failover of one instance on a volume. The publication ran each cell once,
# for 60 s at scale 50. Shorter, repeated cells give confidence intervals in less time.
study: published-postgres
about: the published Postgres study (flush, replication modes, power-off), with holdfast added
setups:
  - {setup: pg-single, disk: local-nvme}
  - {setup: pg-async, disk: local-nvme}
  - {setup: pg-remote-write, disk: local-nvme}
  - {setup: pg-sync, disk: local-nvme}
  - {setup: pg-any1, disk: local-nvme}
  - {setup: pg-remote-apply, disk: local-nvme}
  - {setup: holdfast, disk: local-nvme}
  - {setup: pg-single, disk: cloud-volume}
  - {setup: pg-async, disk: cloud-volume}
  - {setup: pg-remote-write, disk: cloud-volume}
  - {setup: pg-sync, disk: cloud-volume}
  - {setup: pg-any1, disk: cloud-volume}
  - {setup: pg-remote-apply, disk: cloud-volume}
  - {setup: holdfast, disk: cloud-volume}
  - {setup: pg-volume, disk: cloud-volume}
experiments:
  - experiment: flush
    setups: [pg-single]
  - experiment: round-trip
    setups: [pg-any1]
    disks: [local-nvme]
    seconds: 3
  # The publication's main comparisons get most of the time. Ten short repetitions decide
  # a ratio that two long ones cannot: Student's t falls from 12.7 to 2.3. Each loads its own
  # tables, so they are small. This workload has no contention at any scale.
  - &commit
    experiment: commit
    setups: [pg-single, pg-remote-write, pg-any1, holdfast]
    disks: [local-nvme]
    clients: [1, 8]
    seconds: 3
    scale: 2
    repeat: 10
  - <<: *commit
    setups: [pg-single, pg-any1]
    disks: [cloud-volume]
  # The other modes and loads run once, as in the publication.
  - &once
    <<: *commit
    setups: [pg-async, pg-sync, pg-remote-apply]
    repeat: 1
  - <<: *once
    setups: [pg-async, pg-remote-write, pg-sync, pg-remote-apply, holdfast]
    disks: [cloud-volume]
  - <<: *once
    setups: [pg-single, pg-async, pg-remote-write, pg-sync, pg-any1, pg-remote-apply, holdfast]
    disks: [local-nvme, cloud-volume]
    clients: [32]
  - <<: *once
    setups: [pg-single, pg-any1, holdfast]
    disks: [local-nvme, cloud-volume]
    workload: tpcb-like
    scale: 8 # a branch for each client
  - &fault
    experiment: power-off
    setups: [pg-any1, holdfast]
    disks: [local-nvme]
    seconds: 3
    after: 3
    rate: 400
    repeat: 2
  # With lagging standbys, asynchronous replication loses writes and the others must not.
  - <<: *fault
    setups: [pg-async, pg-any1, holdfast]
    lag_ms: [200]
    repeat: 1
  - <<: *fault
    setups: [pg-volume]
    disks: [cloud-volume]
  - <<: *fault
    experiment: lose-standbys
    hold: 15
    repeat: 1
