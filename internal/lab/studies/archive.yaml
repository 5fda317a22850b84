study: archive
about: data loss, bucket outages and backup speed of holdfast, pgBackRest and barman-cloud on S3
setups:
  - setup: holdfast
  - setup: pgbackrest
  - setup: barman-cloud
experiments:
  - experiment: site-loss
    setups: [holdfast]
    rate: 200
    after: 1
    repeat: 10
  # Fewer runs, because each waits for a random part of archive_timeout.
  - experiment: site-loss
    setups: [pgbackrest, barman-cloud]
    rate: 200
    after: 1
    repeat: 2
  - experiment: bucket-outage
    rate: 200
    hold: 72
    after: 1
  - experiment: restore
    megabytes: 1024
    repeat: 2
  - experiment: commit
    setups: [holdfast]
    archive: [false, true]
    scale: 2
    seconds: 6
    repeat: 10
