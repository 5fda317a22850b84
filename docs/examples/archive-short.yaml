# Needs versitygw on PATH, or a .tools directory beside the binary or one level above it.
study: archive-short
about: holdfast's RPO, and commit latency with and without archiving
setups:
  - setup: holdfast
experiments:
  - {experiment: site-loss, rate: 200, seconds: 3, after: 1, repeat: 10}
  - {experiment: commit, archive: [false, true], scale: 1, seconds: 3, repeat: 6}
