# Publishes a release for each tag such as v1.2.0 or v1.2.0-rc.1. See CONTRIBUTING.md.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part: [test, sim, race, tours, cluster, backup, upgrade, sqlite, manual, lab, chart, systemd]
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-go@v6
        with: {go-version: "1.27", check-latest: true} # the newest patch release
      - uses: actions/setup-node@v6 # for the tests of node-postgres
        with: {node-version: "26"}
      - uses: mamba-org/setup-micromamba@v2
        with: {micromamba-binary-path: /usr/local/bin/micromamba, init-shell: none}
      - name: Test as root, which installs packages and makes network namespaces
        run: |
          sudo git config --system --add safe.directory "$GITHUB_WORKSPACE"
          sudo env "PATH=$PATH" GOTOOLCHAIN=local make test-all PART=${{ matrix.part }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with: {name: "test-results-${{ matrix.part }}", path: .test-results, include-hidden-files: true}

  release:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-go@v6
        with: {go-version: "1.27", check-latest: true} # the newest patch release
      - name: Check that the tag names this version
        run: test "$GITHUB_REF_NAME" = "v$(scripts/version)"
      - uses: azure/setup-helm@v4
      - name: Install the image tools
        run: sudo apt-get update && sudo apt-get install -y buildah skopeo qemu-user-static
      - name: Name the repository in lower case
        run: echo "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}" >> "$GITHUB_ENV"
      - name: Build
        run: make release
        env:
          POSTGRES_IMAGES: docker.io/library/postgres:18-bookworm docker.io/library/postgres:17-bookworm
      - name: Push the images and the chart
        env:
          TOKEN: ${{ github.token }}
        run: |
          skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          for file in dist/holdfast-image_*.tar; do
            tag=${file#dist/holdfast-image_}
            skopeo copy --all "oci-archive:$file" "docker://$IMAGE:${tag%.tar}"
          done
          helm push dist/holdfast-*.tgz "oci://${IMAGE%/*}/charts"
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          # GitHub would change a "~" in a file's name, and SHA256SUMS would no longer match.
          for file in dist/*~*; do [ ! -e "$file" ] || mv "$file" "${file//\~/-}"; done
          sed -i 's/~/-/g' dist/SHA256SUMS
          flags=(--verify-tag --notes "See [the changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md).")
          if [[ $GITHUB_REF_NAME = *-* ]]; then flags+=(--prerelease); fi
          gh release create "$GITHUB_REF_NAME" "${flags[@]}" dist/*
