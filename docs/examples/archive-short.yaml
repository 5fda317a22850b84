# Needs versitygw on PATH, or a .tools directory beside the binary or one level above it.
study: archive-short
about: the writes that holdfast loses with all its hosts
setups:
  - setup: holdfast
experiments:
  - {experiment: site-loss, rate: 200, seconds: 3, after: 1, repeat: 10}
