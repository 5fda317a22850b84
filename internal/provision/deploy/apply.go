package deploy

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
)

const addPGDG = "add the PGDG apt repository"

type step struct {
	what string
	do   func(context.Context) error
}

// steps returns what a node needs before it can start.
func (d *Deployment) steps(n *node) (steps []step) {
	if d.needsPostgres(n) {
		if d.serverFromPGDG() {
			steps = append(steps, step{addPGDG, n.ssh.AddPGDG})
		}
		name := remote.PostgresPackage(d.major())
		steps = append(steps, step{"install " + name, func(ctx context.Context) error {
			err := n.ssh.Install(ctx, name)
			if errors.Is(err, remote.ErrNoPackage) && !d.serverFromPGDG() && d.major() != 0 {
				err = fmt.Errorf("%w\nIf the distribution lacks this version, add --pgdg", err)
			}
			return err
		}})
	}
	steps = slices.Concat(steps, d.programSteps(n), d.patchUnitSteps(n))
	if !n.found.started() && n.dir != "" {
		what := "write " + n.config.Identity
		if n.copiedFrom != "" {
			what += ", with the sections archive and notify of " + n.copiedFrom
		}
		steps = append(steps, step{what, n.configure})
	}
	return slices.Concat(steps, n.fileSteps(), d.keySteps(n), d.configSteps(n))
}

func (n *node) write(file, text string) step {
	return step{"write " + file, func(ctx context.Context) error {
		return n.put(ctx, file, []byte(text), 0o644)
	}}
}

// put writes a file on the host, and the directories that lead to it.
func (n *node) put(ctx context.Context, file string, data []byte, mode fs.FileMode) error {
	if _, err := n.ssh.Script(ctx, `umask 022; mkdir -p "$1"`, path.Dir(file)); err != nil {
		return err
	}
	return n.ssh.Put(ctx, file, bytes.NewReader(data), int64(len(data)), mode)
}

func (d *Deployment) runSteps(ctx context.Context, steps func(*node) []step) error {
	return remote.Each(d.nodes, func(_ int, n *node) error { return d.run(ctx, n, steps(n)) })
}

func (d *Deployment) run(ctx context.Context, n *node, steps []step) error {
	for _, s := range steps {
		d.Progress(n.Name + ": " + s.what)
		if err := s.do(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Apply upgrades the members if that was asked for, and installs what is missing. It starts the
// agents once all of them pass `holdfast node --check`.
func (d *Deployment) Apply(ctx context.Context) error {
	if err := d.access.Save(d.Dir); err != nil {
		d.warn("the ssh options and the proxies' hosts are not remembered: %v", err)
	}
	if d.Upgrade {
		if err := d.upgrade(ctx); err != nil {
			return err
		}
	}
	if err := d.saveEdits(); err != nil {
		return err
	}
	err := d.runSteps(ctx, d.steps)
	if err == nil {
		err = d.checkInstalled(ctx)
	}
	if err != nil {
		return fmt.Errorf("no agent was started; fix this and run the command again:\n%w", err)
	}
	return remote.Each(d.nodes, func(_ int, n *node) error {
		if !n.needsStart() {
			return nil
		}
		d.Progress(n.Name + ": enable and start " + n.unit())
		// The sync keeps the unit enabled through an early power cut.
		_, err := n.ssh.Script(ctx, `systemctl enable "$1"; sync -f /etc/systemd/system; systemctl start --no-block "$1"`, n.unit())
		return err
	})
}

// checkInstalled looks at the hosts again, because their apt sources may have given them different versions.
// The extensions follow from the version, and the check needs those that are preloaded.
func (d *Deployment) checkInstalled(ctx context.Context) error {
	if err := d.inspect(ctx); err != nil {
		return err
	}
	if problems := d.problems(); len(problems) > 0 {
		return fmt.Errorf("%w: %s", ErrRefused, strings.Join(problems, "\n"))
	}
	if err := d.installExtensions(ctx); err != nil {
		return err
	}
	d.warnOfDifferences()
	return remote.Each(d.nodes, func(_ int, n *node) error {
		if n.found.active {
			return nil
		}
		return n.check(ctx, "holdfast")
	})
}

// warnOfDifferences compares each host's software with the first one's.
func (d *Deployment) warnOfDifferences() {
	first := d.nodes[0]
	for _, n := range d.nodes[1:] {
		if n.found.version != first.found.version {
			d.warn("%s has %s and %s has %s; add --upgrade to install the same holdfast on all", first.Name, first.found.version, n.Name, n.found.version)
		}
		if n.found.program.packaged != first.found.program.packaged {
			d.warn("of %s and %s, only one has holdfast from its package; --upgrade --package FILE installs that on all", first.Name, n.Name)
		}
		if ours, theirs := n.found.packages[n.major()], first.found.packages[first.major()]; ours != theirs && ours != "" && theirs != "" {
			d.warn("%s has PostgreSQL %s and %s has %s; give them the same apt sources, and add --upgrade", first.Name, theirs, n.Name, ours)
		}
	}
}

// check runs the startup checks with a program on the host.
func (n *node) check(ctx context.Context, program string) error {
	_, err := n.ssh.Run(ctx, program, "node", "--config", n.configFile(), "--check")
	if failed, ok := errors.AsType[*remote.Error](err); ok && failed.Unwrap() == nil {
		return fmt.Errorf("%s: %w: %s", n.Name, ErrRefused, strings.TrimPrefix(failed.Stderr, "holdfast: "))
	}
	return err
}

const configureScript = `mkdir -p "$1" "$2"
tar -x -C "$1" --no-same-owner
printf %s "$3" >"$2/mounts.conf"
sync -f "$1"`

// configure copies the node's directory, which does not hold the CA key. It also
// makes the unit wait for the node's disks.
func (n *node) configure(ctx context.Context) error {
	var files bytes.Buffer
	w := tar.NewWriter(&files)
	if err := errors.Join(w.AddFS(os.DirFS(n.dir)), w.Close()); err != nil {
		return fmt.Errorf("read %s: %w", n.dir, err)
	}
	mounts := "[Unit]\n"
	for _, dir := range []string{n.config.State, n.config.Postgres.Data} {
		if dir != "" {
			mounts += fmt.Sprintf("RequiresMountsFor=%q\n", strings.ReplaceAll(dir, "%", "%%"))
		}
	}
	args := remote.Shell(configureScript, n.config.Identity, "/etc/systemd/system/"+n.unit()+".d", mounts)
	return n.ssh.Exec(ctx, remote.Cmd{Args: args, Stdin: &files})
}
