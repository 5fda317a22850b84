package deploy

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/provision/clusterdir"
	"github.com/holdfast-db/holdfast/internal/provision/clustergen"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// The sections archive and notify of node.yaml, and the files that they name, are meant for the whole
// cluster. The running members hold them. Only a flag changes them there, and a new member copies
// them from a running one. So a directory that is out of date changes nothing.

func (d *Deployment) changesRetention() bool { return d.KeepFor != "" || d.Keep != 0 }

// withChanges returns a node.yaml with the flags' values.
func (d *Deployment) withChanges(file string, text []byte) (_ []byte, err error) {
	if d.Notify.Enabled() {
		if text, err = clustergen.WithNotify(file, text, d.Notify); err != nil {
			return nil, err
		}
	}
	if !d.changesRetention() {
		return text, nil
	}
	return clustergen.WithRetention(file, text, d.Keep, d.KeepFor)
}

// setYAML replaces what a node that has never run will get.
func (d *Deployment) setYAML(n *node, text []byte) (err error) {
	file := filepath.Join(n.dir, "node.yaml")
	if text, err = d.withChanges(file, text); err != nil {
		return err
	}
	if n.config, err = config.ParseNode(file, text); err != nil {
		return err
	}
	n.edited, n.yaml = n.edited || !bytes.Equal(text, n.yaml), text
	return nil
}

// saveEdits keeps the nodes' directories current, for `cluster join` and for a recovery.
func (d *Deployment) saveEdits() error {
	for _, n := range d.nodes {
		if !n.edited {
			continue
		}
		file := filepath.Join(n.dir, "node.yaml")
		was, err := os.Stat(file)
		if err == nil {
			err = atomicfile.Write(file, n.yaml, 0o600)
		}
		if err == nil { // `cluster join` takes the newest file as its template
			err = os.Chtimes(file, time.Time{}, was.ModTime())
		}
		if err != nil {
			return err
		}
	}
	return d.saveKeys()
}

// inspectConfig prepares the host's own node.yaml, which may have been edited there.
func (d *Deployment) inspectConfig(ctx context.Context, n *node) error {
	if !n.found.started() {
		return nil
	}
	text, err := n.ssh.Run(ctx, "cat", n.configFile())
	if err != nil {
		return err
	}
	have, file := []byte(text), n.Name+":"+n.configFile()
	n.found.config, err = config.ParseNode(file, have)
	if !d.Notify.Enabled() && !d.changesRetention() && len(d.keys) == 0 {
		return nil // the agent reports an error in its file
	} else if err != nil {
		return err
	}
	next, err := d.withChanges(file, have)
	if err != nil {
		return err
	}
	n.found.sameConfig = n.dir == "" || bytes.Equal(next, n.yaml)
	if !bytes.Equal(next, have) {
		n.found.oldConfig, n.found.newConfig = have, next
	}
	return nil
}

// configSteps change a node that has run. The reload is repeated, in case an earlier run was interrupted before it.
func (d *Deployment) configSteps(n *node) []step {
	var changes []string
	if d.Notify.Enabled() {
		changes = append(changes, "notify")
	}
	if d.changesRetention() && !n.Witness {
		changes = append(changes, "the retention")
	}
	h, what := n.found, "set "+strings.Join(changes, " and ")
	if len(changes) == 0 || !h.started() || h.newConfig == nil && !h.active {
		return nil
	}
	apply := func(ctx context.Context) error {
		args := []string{"holdfast", "config", "reload"}
		if !h.active {
			args = []string{"holdfast", "node", "--check"}
		}
		_, err := n.ssh.Run(ctx, append(args, "--config", n.configFile())...)
		return err
	}
	if h.newConfig == nil {
		return []step{{"reload " + n.configFile(), apply}}
	}
	return []step{{what + " in " + n.configFile(), func(ctx context.Context) error {
		if err := n.put(ctx, n.configFile(), h.newConfig, 0o600); err != nil {
			return err
		}
		if err := apply(ctx); err != nil { // the agent might not start with it
			return errors.Join(fmt.Errorf("%s: %w", what, err), n.put(context.WithoutCancel(ctx), n.configFile(), h.oldConfig, 0o600))
		}
		return nil
	}}}
}

// checkSharedValues refuses a change that would delete backups unasked, now or after a failover.
// No alarm would tell of a member that has missed new notifications, so that is refused too.
func (d *Deployment) checkSharedValues() error {
	if d.Notify.Enabled() && len(d.leftOut) > 0 {
		return fmt.Errorf("%w, and no host was changed: %s would keep sending to the former targets. "+
			"Start that member, or remove it with `holdfast cluster leave`", ErrRefused, strings.Join(d.leftOut, " and "))
	}
	if d.changesRetention() && len(d.leftOut) > 0 {
		return fmt.Errorf("%w, and no host was changed: %s would keep the former retention, and apply it after a failover. "+
			"Start that member, or remove it with `holdfast cluster leave`", ErrRefused, strings.Join(d.leftOut, " and "))
	}
	hasArchive := func(n *node) bool { return cmp.Or(n.found.config, n.config).Archive.URL != "" }
	if d.changesRetention() && !slices.ContainsFunc(d.nodes, hasArchive) {
		return fmt.Errorf("%w: the cluster has no archive, so it has no retention; see docs/cluster/backups.md", ErrRefused)
	}
	var all []string
	kinds := map[string]bool{}
	for _, n := range d.nodes {
		if n.found.config == nil || n.found.config.Archive.URL == "" {
			continue
		}
		was := n.found.config.Archive
		next := was.WithRetention(d.Keep, d.KeepFor)
		if next.KeepsLessThan(was) && !d.AcceptLoss {
			return fmt.Errorf("%w, and no host was changed: %s keeps %s. With %s, it would delete backups. To agree, add --yes",
				ErrRefused, n.Name, was.RetentionText(), next.RetentionText())
		}
		all, kinds[next.RetentionText()] = append(all, n.Name+" keeps "+next.RetentionText()), true
	}
	if len(kinds) > 1 {
		d.warn("%s. Whichever is the primary deletes the rest; set one retention with --keep-for and --keep", strings.Join(all, "; "))
	}
	return nil
}

// copyFromMember gives new nodes the current values, and the current files to nodes that lack them.
func (d *Deployment) copyFromMember(ctx context.Context) error {
	takers := slices.DeleteFunc(slices.Clone(d.nodes), func(n *node) bool {
		lacksFile := slices.ContainsFunc(n.files, func(f *file) bool { return f.isShared() && f.hostSum == "" && n.carries(f) })
		return n.dir == "" || n.found.started() && !lacksFile
	})
	if len(takers) == 0 {
		return nil
	}
	m, found, err := d.findModel(ctx, takers)
	if !found {
		return err
	}
	text, err := m.SSH.Run(ctx, "cat", m.Config)
	if err != nil {
		return err
	}
	current, err := config.ParseNode(m.Name+":"+m.Config, []byte(text))
	if err != nil {
		return err
	}
	for _, n := range takers {
		if err := d.copySections(ctx, n, current); err != nil {
			return err
		}
		if err := n.copyFiles(ctx, m, current); err != nil {
			return err
		}
	}
	return nil
}

// findModel returns the primary, or another data member that has run. A first deployment has none.
func (d *Deployment) findModel(ctx context.Context, takers []*node) (_ clusterdir.Member, found bool, err error) {
	i := slices.IndexFunc(d.nodes, func(n *node) bool { return n.found.started() && !n.Witness })
	if i < 0 && len(d.Only) == 0 && len(d.leftOut) == 0 {
		return clusterdir.Member{}, false, nil
	}
	dir, err := clusterdir.Open(d.Dir)
	if err != nil {
		return clusterdir.Member{}, false, err
	}
	dir.Access = d.access
	m, err := dir.Choose(ctx)
	joins := slices.ContainsFunc(takers, func(n *node) bool { return n.id.ID != "" && !n.found.started() })
	switch {
	case err == nil && m.Answers && !m.Witness:
		return m, true, nil
	case i >= 0:
		return clusterdir.Member{Name: d.nodes[i].Name, SSH: d.nodes[i].ssh, Config: d.nodes[i].configFile()}, true, nil
	case joins:
		return m, false, errors.Join(fmt.Errorf("%w: a new member copies the retention and the bucket's key from a running one, and none answers over ssh", ErrRefused), err)
	}
	return m, false, nil
}

func (d *Deployment) copySections(ctx context.Context, n *node, current *config.Node) (err error) {
	if n.found.started() {
		return nil
	}
	file := filepath.Join(n.dir, "node.yaml")
	text, err := clustergen.WithNotify(file, n.yaml, current.Notify)
	if err == nil && !n.Witness {
		a, own := current.Archive, n.config.Archive
		if a.URL == own.URL { // the way to the bucket, and the scratch space, may be the host's own
			a.Endpoint, a.VerifyDir = own.Endpoint, own.VerifyDir
		}
		text, err = clustergen.WithArchive(file, text, a)
	}
	if err != nil {
		return err
	}
	if !bytes.Equal(text, n.yaml) {
		n.copiedFrom = current.Node
	}
	if err := d.setYAML(n, text); err != nil {
		return err
	}
	if err := d.findFiles(n); err != nil {
		return err
	}
	return n.inspectFiles(ctx)
}

func (f *file) isShared() bool {
	return f.mode != config.ProgramMode && (strings.HasPrefix(f.key, "archive.") || strings.HasPrefix(f.key, "notify."))
}

func (n *node) copyFiles(ctx context.Context, m clusterdir.Member, current *config.Node) error {
	for _, named := range current.NamedFiles() {
		i := slices.IndexFunc(n.files, func(f *file) bool { return f.key == named.Key && f.isShared() && !f.given })
		if i < 0 || n.found.started() && !n.carries(n.files[i]) { // a person may have kept it off this host
			continue
		}
		text, err := m.SSH.Script(ctx, `[ ! -f "$1" ] || cat "$1"`, named.Path)
		if err != nil {
			return err
		}
		if text != "" {
			n.files[i].source, n.files[i].data = m.Name+":"+named.Path, []byte(text)
		}
	}
	return nil
}

// testNotify proves the path from every member.
func (d *Deployment) testNotify(ctx context.Context) error {
	n := d.nodes[0]
	d.Progress("sending a test notification from every member")
	var table bytes.Buffer
	if err := n.ssh.Exec(ctx, remote.Cmd{Args: []string{"holdfast", "notify", "test", "--config", n.configFile()}, Stdout: &table}); err != nil {
		return fmt.Errorf("the cluster runs, but the test of its notifications failed; correct the file of --notify and run the command again:\n%s%w", &table, err)
	}
	return nil
}
