# Takes the soak's next turns every night. See internal/TESTING.md.
name: soak

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency: soak

jobs:
  soak:
    runs-on: ubuntu-24.04
    timeout-minutes: 360 # the last turn may take two hours
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-go@v6
        with: {go-version: "1.27", check-latest: true} # the newest patch release
      - uses: actions/setup-node@v6 # for the tests of node-postgres
        with: {node-version: "26"}
      - uses: mamba-org/setup-micromamba@v2
        with: {micromamba-binary-path: /usr/local/bin/micromamba, init-shell: none}
      - uses: actions/cache/restore@v4
        with: {path: .test-results/soak/last-turn, key: "soak-${{ github.run_id }}", restore-keys: soak-}
      - name: Soak as root, which installs packages and makes network namespaces
        run: |
          sudo git config --system --add safe.directory "$GITHUB_WORKSPACE"
          sudo env "PATH=$PATH" GOTOOLCHAIN=local make soak MINUTES=220
      - if: always()
        uses: actions/cache/save@v4
        with: {path: .test-results/soak/last-turn, key: "soak-${{ github.run_id }}"}
      - if: failure()
        uses: actions/upload-artifact@v4
        with: {name: test-results, path: .test-results, include-hidden-files: true}
