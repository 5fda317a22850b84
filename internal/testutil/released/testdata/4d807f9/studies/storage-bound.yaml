# "Postgres isn't slow, your storage is": random updates of a table that does not
# fit into memory, on an instance store and on a network volume.
study: storage-bound
about: random updates of a table 7.5 times larger than memory, on an instance store and a network volume, taken apart
setups:
  - setup: pg-single
    disk: instance-nvme
  - setup: pg-single
    disk: gp3-3000
experiments:
  # Without readers, and with eight clients beside that read single rows.
  - experiment: storage-bound
    clients: [64]
    readers: [0, 8]
    seconds: 20
    repeat: 2
