package deploy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/provision/clustergen"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// saveNotify writes the new notify section into the nodes' directories, where `cluster join` finds it.
func (d *Deployment) saveNotify() error {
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
	return nil
}

// inspectNotify prepares the host's own node.yaml, which may have been edited there.
func (d *Deployment) inspectNotify(ctx context.Context, n *node) error {
	if !d.Notify.Enabled() || !n.found.started() {
		return nil
	}
	var have bytes.Buffer
	if err := n.ssh.Exec(ctx, remote.Cmd{Args: []string{"cat", n.configFile()}, Stdout: &have}); err != nil {
		return err
	}
	next, err := clustergen.WithNotify(n.Name+":"+n.configFile(), have.Bytes(), d.Notify)
	if err != nil {
		return err
	}
	n.found.sameConfig = bytes.Equal(next, n.yaml)
	if !bytes.Equal(next, have.Bytes()) {
		n.found.oldConfig, n.found.newConfig = have.Bytes(), next
	}
	return nil
}

// notifySteps change a node that has run. The reload is repeated, in case an earlier run was interrupted before it.
func (d *Deployment) notifySteps(n *node) []step {
	h := n.found
	if !d.Notify.Enabled() || !h.started() || h.newConfig == nil && !h.active {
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
	return []step{{"set notify in " + n.configFile(), func(ctx context.Context) error {
		if err := n.put(ctx, n.configFile(), h.newConfig, 0o600); err != nil {
			return err
		}
		if err := apply(ctx); err != nil { // the agent might not start with it
			return errors.Join(fmt.Errorf("set notify: %w", err), n.put(context.WithoutCancel(ctx), n.configFile(), h.oldConfig, 0o600))
		}
		return nil
	}}}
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
