# Checks that the lab finds real differences and reports no false ones.
study: aa
about: check the lab's statistics with ten A/A pairs and commits slowed by 1 % and 15 %
setups:
  # Each setup is deployed twice. Two disks and five client counts give ten pairs.
  - setup: pg-single
    disk: local-nvme
    aa: true
  - setup: pg-single
    disk: cloud-volume
    aa: true
experiments:
  - experiment: commit
    clients: [1, 2, 4, 8, 16]
    seconds: 4
    repeat: 5
    scale: 1
  # With one client, the flush takes about 2.9 ms of a 3.45 ms commit on this disk.
  # These factors therefore slow a commit by 1 % and 15 %.
  - experiment: commit
    disks: [cloud-volume]
    clients: [1]
    flush_times: [1.012, 1.18]
    seconds: 4
    repeat: 5
    scale: 1
