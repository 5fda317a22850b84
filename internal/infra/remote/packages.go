package remote

import (
	"context"
	"fmt"
	"strconv"
	"strings"
)

// PostgresPackage names the server package of a major version, or the distribution's default for 0.
func PostgresPackage(major int) string {
	if major == 0 {
		return "postgresql"
	}
	return "postgresql-" + strconv.Itoa(major)
}

// PostgresBinDir is where that package has its programs.
func PostgresBinDir(major int) string { return fmt.Sprintf("/usr/lib/postgresql/%d/bin", major) }

// Missing returns those of the Debian packages that are not installed.
func (h Host) Missing(ctx context.Context, packages ...string) ([]string, error) {
	if len(packages) == 0 {
		return nil, nil
	}
	out, err := h.Script(ctx, `for p; do
	[ "$(dpkg-query -W -f '${db:Status-Status}' -- "$p" 2>/dev/null)" = installed ] || echo "$p"
done`, packages...)
	return strings.Fields(out), err
}

// installScript makes two temporary changes, so that the packages create no cluster
// and start no service. It ignores a dropped connection, because
// an interrupted dpkg needs manual repair.
const installScript = `trap '' HUP PIPE
trap 'exit 1' INT TERM
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
exec 9>/run/holdfast-install.lock
flock 9
policy=/usr/sbin/policy-rc.d
conf=/etc/postgresql-common/createcluster.d/zz-holdfast.conf
log=$(mktemp)
restore() {
	rm -f "$conf"
	if grep -qs holdfast-install "$policy"; then rm "$policy"; fi
	if [ -e "$policy.holdfast" ]; then mv "$policy.holdfast" "$policy"; fi
}
restore
trap 'status=$?; restore; [ $status = 0 ] || tail -n 8 "$log" >&2; rm -f "$log"' EXIT
apt() { apt-get -q -y -o DPkg::Lock::Timeout=300 -o DPkg::Options::=--force-confold --no-install-recommends --no-upgrade --no-remove "$@" >"$log" 2>&1 9>&-; }

# A new server's first boot may still hold the lock on the lists.
for try in 1 2 3 4 5 6 7 8 9 10 11 12; do
	if apt update || ! grep -q 'Could not get lock' "$log"; then break; fi
	sleep 5
done
apt --simulate install -- "$@"
if upgraded=$(grep -E '^Inst postgresql-[0-9.]+ \[' "$log"); then
	echo "this would upgrade an installed PostgreSQL server ($upgraded); install the packages yourself" >"$log"
	exit 1
fi
new=$(sed -n 's/^Inst \([^ ]*\) (.*/\1/p' "$log")

if [ -e "$policy" ]; then mv "$policy" "$policy.holdfast"; fi
printf '#!/bin/sh\n# holdfast-install\nexit 101\n' >"$policy"
chmod 755 "$policy"
mkdir -p "${conf%/*}"
echo 'create_main_cluster = false' >"$conf"
apt install -- "$@"

# These would take the lab's ports at the next boot.
for p in $new; do
	case $p in etcd-server | patroni | pgbouncer) systemctl disable "${p%-server}" >"$log" 2>&1 || true ;; esac
done
restore
sync -f /usr /etc /var/lib`

// Install installs packages from the server's apt sources. It creates no Postgres
// cluster, upgrades no Postgres server, and starts or restarts no service.
func (h Host) Install(ctx context.Context, packages ...string) error {
	if len(packages) == 0 {
		return nil
	}
	if _, err := h.Script(ctx, installScript, packages...); err != nil {
		return fmt.Errorf("install %s: %w", strings.Join(packages, ", "), err)
	}
	return nil
}

// pgdgScript runs the set-up script of postgresql-common, which has the repository's key. apt refuses
// a repository that is listed twice with different keys.
const pgdgScript = `apt-get indextargets --no-release-info | grep '^URI: .*apt\.postgresql\.org' >/dev/null ||
	echo | /usr/share/postgresql-common/pgdg/apt.postgresql.org.sh`

// AddPGDG adds the PostgreSQL project's apt repository, unless the server has it enabled.
func (h Host) AddPGDG(ctx context.Context) error {
	if err := h.Install(ctx, "postgresql-common", "ca-certificates", "gnupg"); err != nil {
		return err
	}
	if _, err := h.Script(ctx, pgdgScript); err != nil {
		return fmt.Errorf("add the PGDG repository: %w", err)
	}
	return nil
}
