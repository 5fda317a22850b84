package deploy

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/packaging"
)

const (
	programPath     = "/usr/local/bin/holdfast"
	unitPath        = "/etc/systemd/system/holdfast-node@.service"
	proxyUnitPath   = "/etc/systemd/system/holdfast-proxy@.service"
	needrestartPath = "/etc/needrestart/conf.d/holdfast.conf"
	packagePath     = "/var/cache/holdfast/holdfast.deb" // while it is installed
)

// program is how holdfast is installed on a host, and what still runs from files that were replaced.
type program struct {
	path, sum string // empty if it is not installed
	packaged  bool   // path belongs to a .deb or an .rpm
	unitSum   string // of unitPath; empty if there is none

	agentCurrent bool     // the agent is ready, and runs the program at path
	oldPostgres  bool     // the server runs a program or a library that has been replaced
	oldUnits     []string // holdfast's other units that run another program than the one at path
}

const programScript = `set +e
unit=$1 data=$2
path=$(command -v holdfast) || exit 0
echo "path $path"
echo "sum $(sha256sum <"$path" | cut -c1-64)"
{ dpkg-query -S "$path" || rpm -qf "$path"; } >/dev/null 2>&1 && echo packaged
[ -f ` + unitPath + ` ] && echo "unit $(sha256sum <` + unitPath + ` | cut -c1-64)"
current() { [ "/proc/$(systemctl show -p MainPID --value "$1")/exe" -ef "$path" ]; }
systemctl -q is-active "$unit" && current "$unit" && echo agent
grep -qsE '(/bin/postgres|\.so[.0-9]*)(\.dpkg-[a-z]+)? \(deleted\)$' "/proc/$(head -n 1 "$data/postmaster.pid")/maps" && echo old-postgres
for other in $(systemctl list-units --plain --no-legend --state=active 'holdfast-proxy@*' 'holdfast-sqlite@*' | cut -d' ' -f1); do
	current "$other" || echo "old-unit $other"
done
exit 0`

func (n *node) inspectProgram(ctx context.Context) error {
	out, err := n.ssh.Script(ctx, programScript, n.unit(), n.config.Postgres.Data)
	if err != nil {
		return err
	}
	var p program
	for line := range strings.Lines(out) {
		switch key, value, _ := strings.Cut(strings.TrimSpace(line), " "); key {
		case "path":
			p.path = value
		case "sum":
			p.sum = value
		case "packaged":
			p.packaged = true
		case "unit":
			p.unitSum = value
		case "agent":
			p.agentCurrent = true
		case "old-postgres":
			p.oldPostgres = !n.Witness
		case "old-unit":
			p.oldUnits = append(p.oldUnits, value)
		}
	}
	n.found.program = p
	return nil
}

func sum(data []byte) string { return fmt.Sprintf("%x", sha256.Sum256(data)) }

// unpackProgram writes the program of the .deb on standard input to standard output.
const unpackProgram = `dpkg-deb --fsys-tarfile - | tar -xO ./usr/bin/holdfast`

// sumProgram returns the SHA-256 of the holdfast to install. A host opens a package, because this machine may lack dpkg.
func (d *Deployment) sumProgram(ctx context.Context) (string, error) {
	data, err := os.ReadFile(cmp.Or(d.Package, d.Binary))
	if err != nil || d.Package == "" {
		return sum(data), err
	}
	var out strings.Builder
	err = d.nodes[0].ssh.Exec(ctx, remote.Cmd{Args: remote.Shell(unpackProgram + " | sha256sum"), Stdin: strings.NewReader(string(data)), Stdout: &out})
	found, _, _ := strings.Cut(out.String(), " ")
	if err == nil && found == sum(nil) {
		err = fmt.Errorf("%w: --package %s is not a .deb of holdfast, or %s has no dpkg", ErrRefused, d.Package, d.nodes[0].Name)
	}
	return found, err
}

// replacesProgram reports whether an upgrade installs holdfast on a host that has it.
func (d *Deployment) replacesProgram(n *node) bool {
	p := n.found.program
	movesToPackage := d.Package != "" && (!p.packaged || packaging.IsUneditedNodeUnit(p.unitSum))
	return d.Upgrade && p.path != "" && (p.sum != d.programSum || movesToPackage)
}

// programProblem says why holdfast cannot be installed on a host that needs it, or returns "".
func (d *Deployment) programProblem(n *node) string {
	switch {
	case n.found.version != "" && !d.replacesProgram(n):
	case d.Package != "" && !n.found.Apt:
		return n.found.OS + " has no apt-get, so --package cannot be installed"
	case d.Package != "":
	case n.found.program.packaged:
		return "holdfast is installed from a package; give the new .deb with --package, or install the new package yourself and give its program with --binary"
	default:
		if err := remote.CheckBinary(d.Binary, n.found.Arch); err != nil {
			return err.Error() + "; give a Linux build with --binary, or install the package on the host"
		}
	}
	return ""
}

// programSteps give a host holdfast and its unit, if it lacks them.
func (d *Deployment) programSteps(n *node) (steps []step) {
	if n.found.version == "" && d.Package != "" {
		return []step{{"install " + filepath.Base(d.Package), func(ctx context.Context) error { return d.installPackage(ctx, n) }}}
	}
	if n.found.version == "" {
		steps = append(steps, step{"upload " + programPath, func(ctx context.Context) error {
			return n.ssh.Upload(ctx, d.Binary, programPath, 0o755)
		}})
	}
	switch {
	case n.found.unit:
	case n.isProxy:
		steps = append(steps, n.write(proxyUnitPath, packaging.ProxyUnit))
	default:
		steps = append(steps, n.write(unitPath, packaging.NodeUnit))
	}
	if n.found.Apt && !n.found.needrestart {
		steps = append(steps, n.write(needrestartPath, packaging.Needrestart))
	}
	return steps
}

// replaceProgramSteps install the new holdfast beside the running agent. A unit that was edited stays.
func (d *Deployment) replaceProgramSteps(n *node) (steps []step) {
	p := n.found.program
	switch {
	case !d.replacesProgram(n):
	case d.Package != "":
		return []step{{"install " + filepath.Base(d.Package), func(ctx context.Context) error { return d.installPackage(ctx, n) }}}
	default:
		steps = append(steps, step{"replace " + p.path, func(ctx context.Context) error { return d.replaceBinary(ctx, n) }})
	}
	if packaging.IsUneditedNodeUnit(p.unitSum) && p.unitSum != sum([]byte(packaging.NodeUnit)) {
		steps = append(steps, n.write(unitPath, packaging.NodeUnit))
	}
	return steps
}

// checkStaged runs the startup checks with a program that is not installed yet. It removes one that fails them.
func (n *node) checkStaged(ctx context.Context, staged string) error {
	if !n.found.started() {
		return nil
	}
	err := n.check(ctx, staged)
	if err == nil {
		return nil
	}
	_, removal := n.ssh.Run(context.WithoutCancel(ctx), "rm", "-f", staged, packagePath)
	return errors.Join(fmt.Errorf("the new holdfast was not installed, because it would not start: %w", err), removal)
}

func (d *Deployment) replaceBinary(ctx context.Context, n *node) error {
	path := n.found.program.path
	staged := path + ".new"
	if err := n.ssh.Upload(ctx, d.Binary, staged, 0o755); err != nil {
		return err
	}
	if err := n.checkStaged(ctx, staged); err != nil {
		return err
	}
	_, err := n.ssh.Script(ctx, `mv -fT "$1" "$2"; sync -f "$2"`, staged, path)
	return err
}

// leaveBinaryScript removes the copies that would take precedence over the package's. $3 is the
// unit's file, or empty to keep it. The unit stays enabled at every moment.
const leaveBinaryScript = `unit=$1
if [ -n "$3" ]; then
	link=/etc/systemd/system/multi-user.target.wants/$unit
	[ ! -L "$link" ] || ln -sfT /usr/lib/systemd/system/holdfast-node@.service "$link"
	rm -f "$3"
fi
if cmp -s ` + patchUnitPath + ` /usr/lib/systemd/system/` + packaging.PatchUnitName + `; then rm ` + patchUnitPath + `; fi
rm -f "$2" "$2.new" ` + packagePath + `
sync -f /etc /usr
systemctl daemon-reload`

func (d *Deployment) installPackage(ctx context.Context, n *node) error {
	data, err := os.ReadFile(d.Package)
	if err != nil {
		return err
	}
	if err := n.put(ctx, packagePath, data, 0o644); err != nil {
		return err
	}
	const staged = programPath + ".new"
	if _, err := n.ssh.Script(ctx, `exec <"$1"; `+unpackProgram+` >"$2"; chmod 755 "$2"`, packagePath, staged); err != nil {
		return fmt.Errorf("unpack %s: %w", d.Package, err)
	}
	if err := n.checkStaged(ctx, staged); err != nil {
		return err
	}
	if err := n.ssh.InstallFile(ctx, packagePath); err != nil {
		return err
	}
	unitCopy := ""
	if packaging.IsUneditedNodeUnit(n.found.program.unitSum) && !n.isProxy {
		unitCopy = unitPath
	}
	_, err = n.ssh.Script(ctx, leaveBinaryScript, n.unit(), programPath, unitCopy)
	return err
}
