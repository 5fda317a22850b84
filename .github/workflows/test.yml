# Runs every pass of lint, and the default suite. See internal/TESTING.md.
name: test

on:
  push:
    branches: ["**"] # a tag runs the release workflow
  pull_request:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-go@v6
        with: {go-version: "1.27", check-latest: true} # the newest patch release
      - name: Test as root, which installs packages and makes network namespaces
        run: |
          sudo git config --system --add safe.directory "$GITHUB_WORKSPACE"
          sudo env "PATH=$PATH" GOTOOLCHAIN=local make lint test
      - if: failure()
        uses: actions/upload-artifact@v4
        with: {name: test-results, path: .test-results, include-hidden-files: true}
