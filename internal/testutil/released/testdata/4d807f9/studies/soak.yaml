# Faults of all kinds at random, for hours. Run it again into the same folder, and it adds up.
study: soak
about: faults drawn at random, twelve times five minutes; run into the same --out again, it adds to it
cumulative: true
setups:
  - setup: holdfast
experiments:
  - experiment: nemesis
    repeat: 12
    hold: 300
    seconds: 3
    after: 5
    writers: 4
    rate: 200
