# Does the lab see differences where there are none, and those that there are?
study: aa
about: ten pairs of equal cells, and flushes slowed down so that a commit takes 1 % and 15 % longer
setups:
  # Each is deployed twice, and both copies are measured in every block: two
  # disks with five numbers of clients are ten pairs.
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
  # A commit of one client waits for one flush: 2.9 ms on average of about 3.45
  # on this disk. A flush that takes 1.18 times as long makes 15 % of it, one of
  # 1.012 times 1 %.
  - experiment: commit
    disks: [cloud-volume]
    clients: [1]
    flush_times: [1.012, 1.18]
    seconds: 4
    repeat: 5
    scale: 1
