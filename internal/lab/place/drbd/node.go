package drbd

import (
	"bufio"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"
	"time"

	status "github.com/holdfast-db/holdfast/internal/infra/drbd"
	"github.com/holdfast-db/holdfast/internal/infra/remote"
)

//go:embed node.sh
var nodeScript string

// Subdir of Node.Dir holds the backing files.
const Subdir = "holdfast-drbd"

const stepTimeout = 10 * time.Minute

// Node is a server that takes part in a volume.
type Node struct {
	Name string
	SSH  remote.Host
	Addr string // the IP address for replication
	// Device is an empty block device for the copy. Without one, the copy is a file in Dir.
	Device string
	Dir    string
}

type node struct {
	Node
	hostname string
	version  string // of the kernel module
	major    int
	backing  string // the device or file; empty on a tie-breaker
}

func newReplica(n Node, id string) *node {
	if n.Device != "" {
		return &node{Node: n, backing: n.Device}
	}
	return &node{Node: n, backing: path.Join(n.Dir, Subdir, id+".img")}
}

// step runs a function of node.sh. Once started it ignores cancellation: the script would
// outlive its ssh client and race with the cleanup.
func (n *node) step(ctx context.Context, stdin string, args ...string) (string, error) {
	if err := ctx.Err(); err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stepTimeout)
	defer cancel()
	var out strings.Builder
	err := n.SSH.Exec(ctx, remote.Cmd{Args: remote.Shell(nodeScript, args...), Stdin: strings.NewReader(stdin), Stdout: &out})
	if failed, ok := errors.AsType[*remote.Error](err); ok {
		failed.Stderr = redact(failed.Stderr)
	}
	if err != nil {
		return "", fmt.Errorf("DRBD on %s: %w", n.Name, err)
	}
	return strings.TrimSpace(out.String()), nil
}

func (n *node) inspect(ctx context.Context) error {
	out, err := n.step(ctx, "", "inspect")
	if err != nil {
		return err
	}
	n.hostname, n.version, _ = strings.Cut(out, " ")
	if _, err := fmt.Sscanf(n.version, "%d.", &n.major); err != nil {
		return fmt.Errorf("DRBD on %s: read the module's version from %q: %w", n.Name, out, err)
	}
	return nil
}

// await follows the node's status over one connection until done accepts it.
func (n *node) await(ctx context.Context, what string, done func(state) bool) (state, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	r, w := io.Pipe()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = w.CloseWithError(n.SSH.Exec(ctx, remote.Cmd{Args: remote.Shell(nodeScript, "watch"), Stdout: w}))
	}()
	defer func() {
		cancel()
		_ = r.Close()
		<-ended
	}()
	var last state
	for reports := bufio.NewReader(r); ; {
		report, err := reports.ReadBytes(0)
		if err == nil {
			last, err = parseState(report[:len(report)-1])
		}
		switch {
		case err != nil:
			return last, fmt.Errorf("DRBD on %s: wait until %s (last seen: %+v): %w", n.Name, what, last, err)
		case done(last):
			return last, nil
		case last.connection == status.StandAlone:
			return last, n.whyStandAlone(ctx)
		}
	}
}

func (n *node) state(ctx context.Context) (state, error) {
	return n.await(ctx, "it reports its status", func(state) bool { return true })
}

// whyStandAlone reads the kernel log, because the status does not name a split brain.
func (n *node) whyStandAlone(ctx context.Context) error {
	if _, err := n.step(ctx, "", "split_brain"); err == nil {
		return fmt.Errorf("DRBD on %s: %w: both copies were written while disconnected, and neither was discarded; "+
			"preventing this takes fencing, or DRBD 9 with a tie-breaker", n.Name, ErrSplitBrain)
	}
	return fmt.Errorf("DRBD on %s stopped connecting to its peer (StandAlone): see dmesg there", n.Name)
}

// CleanCommand returns the command that takes down a killed run's resource on the server
// where it runs. It erases neither files nor devices.
func CleanCommand() []string { return remote.Shell(nodeScript, "down") }
