# The .deb and the .rpm. scripts/dist runs nfpm in its staging directory.
name: holdfast
arch: ${PACKAGE_ARCH}
version: ${PACKAGE_VERSION}
version_schema: none
release: "1"
section: database
maintainer: The holdfast project
homepage: https://github.com/holdfast-db/holdfast
license: Apache-2.0
description: |-
  Highly available PostgreSQL on local disks
  holdfast measures what storage costs a database, runs PostgreSQL with quorum
  replication and automatic failover, and tests setups with power cuts.
# Only suggested: installing Debian's postgresql starts a server on port 5432.
overrides:
  deb:
    suggests: [postgresql, fuse3]
  rpm:
    suggests: [postgresql-server, fuse3]
contents:
  - {src: holdfast, dst: /usr/bin/holdfast}
  - {src: holdfast-node@.service, dst: /usr/lib/systemd/system/holdfast-node@.service}
  - {src: holdfast-sqlite@.service, dst: /usr/lib/systemd/system/holdfast-sqlite@.service}
  - {src: holdfast-proxy@.service, dst: /usr/lib/systemd/system/holdfast-proxy@.service}
  - {src: holdfast-patch@.service, dst: /usr/lib/systemd/system/holdfast-patch@.service, packager: deb}
  - {src: holdfast.1.gz, dst: /usr/share/man/man1/holdfast.1.gz}
  - {src: completions/holdfast.bash, dst: /usr/share/bash-completion/completions/holdfast}
  - {src: completions/holdfast.fish, dst: /usr/share/fish/vendor_completions.d/holdfast.fish}
  - {src: completions/holdfast.zsh, dst: /usr/share/zsh/vendor-completions/_holdfast, packager: deb}
  - {src: completions/holdfast.zsh, dst: /usr/share/zsh/site-functions/_holdfast, packager: rpm}
  - {src: LICENSE, dst: /usr/share/doc/holdfast/copyright, packager: deb}
  - {src: LICENSE, dst: /usr/share/licenses/holdfast/LICENSE, type: license, packager: rpm}
  - {src: README.md, dst: /usr/share/doc/holdfast/README.md}
  - {src: CHANGELOG.md, dst: /usr/share/doc/holdfast/CHANGELOG.md}
  - {src: docs, dst: /usr/share/doc/holdfast/docs, type: tree}
  - {src: monitoring, dst: /usr/share/holdfast/monitoring, type: tree}
  - {src: needrestart.conf, dst: /etc/needrestart/conf.d/holdfast.conf, type: config, packager: deb}
  - {src: sysctl.conf, dst: /usr/lib/sysctl.d/30-holdfast.conf}
  - {dst: /etc/holdfast, type: dir}
scripts:
  postinstall: ../reload-units.sh
  postremove: ../reload-units.sh
