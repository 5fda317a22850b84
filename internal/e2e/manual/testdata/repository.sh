#!/bin/sh
# repository.sh MAJOR [BIN18]: replaces apt's sources with a directory, because the servers reach no mirror.
# Its name makes `cluster deploy --pgdg` take it for that repository. The packages are stand-ins.
set -eu
repo=/srv/apt.postgresql.org
rm -rf /etc/apt/sources.list /etc/apt/sources.list.d/* /var/lib/apt/lists/*
mkdir -p $repo && cd $repo
echo "deb [trusted=yes] file:$repo ./" >/etc/apt/sources.list

package() { # package NAME POSTINST
  mkdir -p "$1/DEBIAN"
  printf 'Package: %s\nVersion: 99\nArchitecture: all\nMaintainer: holdfast\nDescription: for tests\n' "$1" >"$1/DEBIAN/control"
  printf '#!/bin/sh\nset -e\n%s\n' "$2" >"$1/DEBIAN/postinst"
  chmod 755 "$1/DEBIAN/postinst"
  dpkg-deb --build "$1" "$1.deb" >/dev/null
  printf 'Filename: ./%s.deb\nSize: %s\nSHA256: %.64s\n\n' "$1" "$(stat -c %s "$1.deb")" "$(sha256sum "$1.deb")" | cat "$1/DEBIAN/control" - >>Packages
}

# Debian's server packages end with this, which creates the cluster "main" unless that is turned off.
configure='. /usr/share/debconf/confmodule; . /usr/share/postgresql-common/maintscripts-functions; configure_version'
package postgresql "$configure $1 ''"
[ $# -lt 2 ] || package postgresql-18 "[ -e /usr/lib/postgresql/18 ] || ln -s ${2%/bin} /usr/lib/postgresql/18; $configure 18 ''"
package "postgresql-$1-pgvector" "cd /usr/share/postgresql/$1/extension; echo \"default_version = '1'\" >vector.control; touch vector--1.sql"
apt-get -qq update
