# Injects random faults. Runs into the same folder accumulate.
study: soak
about: an hour of random faults and DBA mistakes on a holdfast cluster; rerun with the same --out to extend it
cumulative: true
setups:
  - setup: holdfast
experiments:
  - experiment: nemesis
    repeat: 12
    hold: 300
    dba: true
    seconds: 3
    after: 5
    writers: 4
    rate: 200
