package deploy

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/packaging"
)

// host is what a node's host already has.
type host struct {
	remote.Facts
	version              string // of holdfast; empty if it is not installed
	program              program
	unit                 bool
	patchUnit            bool // it is installed, or masked
	needrestart          bool // holdfast's exemption is installed
	enabled, active      bool
	ours, foreign        bool // the configuration directory has this node's key, or another
	sameConfig           bool
	config               *config.Node // its node.yaml, if it has run
	oldConfig, newConfig []byte       // the text of that, if the options change it
	hasState             bool
	hasData              bool
	hasBin               bool     // postgres.bin has a server, or one runs that is not Debian's
	runningBin           string   // the directory of that one
	dataMajor            int      // of the data directory
	lacks                []string // extension packages
	lacksLocales         []string
	packages             map[int]string // the versions of the server's Debian packages, by major version
	clusters             map[int]string // the postgresql.conf of Debian's clusters, by port
}

// started reports whether the node has ever run on this host.
func (h host) started() bool { return h.ours && (h.hasState || h.active) }

const probeScript = `set +e
etc=$1 unit=$2 data=$3 bin=$4
echo "version $(holdfast version | head -n 1)"
systemctl show -p LoadState -p ActiveState -p UnitFileState "$unit" | tr = ' '
echo "config $(sha256sum <"$etc/node.yaml")"
echo "data $(cat "$data/PG_VERSION")"
[ -x "$bin/postgres" ] && echo bin
running=$(readlink "/proc/$(head -n 1 "$data/postmaster.pid")/exe")
case $running in /usr/lib/postgresql/*) ;; */postgres | */"postgres (deleted)") echo "running ${running%/*}" ;; esac
[ -e ` + needrestartPath + ` ] && echo needrestart
{ [ -e ` + patchUnitPath + ` ] || [ -e /usr/lib/systemd/system/` + packaging.PatchUnitName + ` ]; } && echo patch-unit
for conf in /etc/postgresql/*/*/postgresql.conf; do
	[ -e "$conf" ] || continue
	port=$(pg_conftool -s "$conf" show port)
	echo "cluster ${port:-5432} $conf"
done
dpkg-query -W -f '${db:Status-Status} ${Package} ${Version}\n' 'postgresql-[0-9][0-9]' | sed -n 's/^\(installed\|unpacked\|half-[a-z]*\) postgresql-/package /p'
cat "$etc/node.crt"
exit 0`

func (n *node) inspect(ctx context.Context) error {
	c := n.config
	facts, err := n.ssh.Inspect(ctx, c.State, cmp.Or(c.Postgres.Data, c.State))
	if err != nil {
		return err
	}
	out, err := n.ssh.Script(ctx, probeScript, c.Identity, n.unit(), c.Postgres.Data, c.Postgres.Bin)
	if err != nil {
		return err
	}
	n.found = n.parseProbe(out)
	n.found.Facts = facts
	n.found.hasState = facts.Dirs[0].State == remote.DirUsed
	n.found.hasData = facts.Dirs[1].State == remote.DirUsed && !n.Witness
	if err := n.inspectProgram(ctx); err != nil {
		return err
	}
	return n.inspectFiles(ctx)
}

func (n *node) parseProbe(text string) host {
	h := host{clusters: map[int]string{}, packages: map[int]string{}}
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch key {
		case "version":
			h.version = value
		case "LoadState":
			h.unit = value != "not-found"
		case "ActiveState":
			h.active = value != "inactive" && value != "failed"
		case "UnitFileState":
			h.enabled = value == "enabled"
		case "config":
			h.sameConfig = strings.HasPrefix(value, fmt.Sprintf("%x", sha256.Sum256(n.yaml)))
		case "data":
			h.dataMajor, _ = strconv.Atoi(value)
		case "needrestart":
			h.needrestart = true
		case "patch-unit":
			h.patchUnit = true
		case "bin":
			h.hasBin = true
		case "running":
			h.hasBin, h.runningBin = true, value
		case "package":
			number, version, _ := strings.Cut(value, " ")
			major, _ := strconv.Atoi(number)
			h.packages[major] = version
		case "cluster":
			number, conf, _ := strings.Cut(value, " ")
			port, _ := strconv.Atoi(number)
			h.clusters[port] = conf
		}
	}
	// A renewed certificate keeps its key.
	if key := publicKey([]byte(text)); key != nil {
		h.ours = bytes.Equal(key, publicKey(n.cert))
		h.foreign = !h.ours
	}
	return h
}

func publicKey(text []byte) []byte {
	certs, err := pki.ParseCertificates(text)
	if err != nil {
		return nil
	}
	return certs[0].RawSubjectPublicKeyInfo
}

// bin returns the directory of the node's server, or "" for Debian's default. After a major upgrade, node.yaml may not name it.
func (n *node) bin() string { return cmp.Or(n.found.runningBin, n.config.Postgres.Bin) }
