package remote

import (
	"context"
	"errors"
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

const installLock = "/run/holdfast-install.lock"

// AptScript begins each use of apt. Its install makes two temporary changes, so that the packages create
// no cluster and start no service. It ignores a dropped connection, because an interrupted dpkg needs
// manual repair.
const AptScript = `trap '' HUP PIPE
trap 'exit 1' INT TERM
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
exec 9>` + installLock + `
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
apt() { apt-get -q -y -o DPkg::Lock::Timeout=300 -o DPkg::Options::=--force-confold --no-install-recommends --no-remove "$@" >"$log" 2>&1 9>&-; }

# A new server's first boot may still hold the lock on the lists.
update() {
	for try in 1 2 3 4 5 6 7 8 9 10 11 12; do
		if apt update || ! grep -q 'Could not get lock' "$log"; then break; fi
		sleep 5
	done
}

forbid_services() {
	if [ -e "$policy" ]; then mv "$policy" "$policy.holdfast"; fi
	printf '#!/bin/sh\n# holdfast-install\nexit 101\n' >"$policy"
	chmod 755 "$policy"
	mkdir -p "${conf%/*}"
	echo 'create_main_cluster = false' >"$conf"
}

install() {
	forbid_services
	apt install "$@"
	restore
	sync -f /usr /etc /var/lib
}
`

// installScript replaces the metapackage with its server, because it would later bring in newer major
// versions. Beside the distribution's server it prefers the distribution's extensions, because PGDG's may
// need PGDG's build.
const installScript = AptScript + `update
for p; do
	shift
	case $p in
	postgresql) p=$(apt-cache depends postgresql 2>/dev/null | sed -n 's/^ *Depends: \(postgresql-[0-9]*\)$/\1/p' | grep . || echo postgresql) ;;
	postgresql-[0-9]*-*)
		server=$(dpkg-query -W -f '${Version}' "$(echo "$p" | cut -d- -f1,2)" 2>/dev/null || true)
		own=$(apt-cache madison "$p" | awk '$3 !~ /pgdg|bpo/ { print $3; exit }')
		case $server in '' | *pgdg*) ;; *) if [ -n "$own" ] && apt-cache policy "$p" | grep -q 'Candidate: .*pgdg'; then p=$p=$own; fi ;; esac ;;
	esac
	set -- "$@" "$p"
done
if ! apt --simulate --no-upgrade install -- "$@"; then
	for p; do apt-cache madison "${p%%=*}" 2>/dev/null | grep -q . || exit 3; done
	exit 1
fi
if upgraded=$(grep -E '^Inst postgresql-[0-9.]+ \[' "$log"); then
	echo "this would upgrade an installed PostgreSQL server ($upgraded)" >"$log"
	exit 1
fi
new=$(sed -n 's/^Inst \([^ ]*\) (.*/\1/p' "$log")
install --no-upgrade -- "$@"

# These would take the lab's ports at the next boot.
for p in $new; do
	case $p in etcd-server | patroni | pgbouncer) systemctl disable "${p%-server}" >"$log" 2>&1 || true ;; esac
done
sync -f /etc`

// exitNoPackage is installScript's exit code for ErrNoPackage.
const exitNoPackage = 3

// ErrNoPackage means that the server's apt sources lack a package.
var ErrNoPackage = errors.New("no such package")

// Install installs packages from the server's apt sources. It creates no Postgres
// cluster, upgrades no Postgres server, and starts or restarts no service.
func (h Host) Install(ctx context.Context, packages ...string) error {
	if len(packages) == 0 {
		return nil
	}
	_, err := h.Script(ctx, installScript, packages...)
	if failed, ok := errors.AsType[*Error](err); ok && failed.Code == exitNoPackage {
		err = fmt.Errorf("%w on %s: %s", ErrNoPackage, h.Target, failed.Stderr)
	}
	if err != nil {
		return fmt.Errorf("install %s: %w", strings.Join(packages, ", "), err)
	}
	return nil
}

// InstallFile installs a .deb that is on the server, whatever version it has now. It starts or restarts no service.
func (h Host) InstallFile(ctx context.Context, path string) error {
	if _, err := h.Script(ctx, AptScript+`install --reinstall --allow-downgrades -- "$1"`, path); err != nil {
		return fmt.Errorf("install %s: %w", path, err)
	}
	return nil
}

// Update is what apt offers for an installed package.
type Update struct {
	Version string // empty if the package is current, and dpkg has finished with it
	Doubt   string // apt's complaint about a source that it could not read
}

const updateScript = AptScript + `update
grep -E '^(E:|W: Failed)' "$log" | sed -n '1s/^/doubt /p'
apt --simulate --only-upgrade install -- "$1"
sed -n "s/^Conf $1 (\([^ ]*\).*/version \1/p" "$log"`

// FindUpdate refreshes apt's package lists, and changes nothing else.
func (h Host) FindUpdate(ctx context.Context, name string) (u Update, err error) {
	out, err := h.Script(ctx, updateScript, name)
	if err != nil {
		return u, fmt.Errorf("look for a newer %s: %w", name, err)
	}
	for line := range strings.Lines(out) {
		switch key, value, _ := strings.Cut(strings.TrimSpace(line), " "); key {
		case "version":
			u.Version = value
		case "doubt":
			u.Doubt = value
		}
	}
	return u, nil
}

// Upgrade upgrades those of the packages that are installed, to what FindUpdate has found. It starts or restarts no service.
func (h Host) Upgrade(ctx context.Context, packages ...string) error {
	if _, err := h.Script(ctx, AptScript+`install --only-upgrade -- "$@"`, packages...); err != nil {
		return fmt.Errorf("upgrade %s: %w", strings.Join(packages, ", "), err)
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
