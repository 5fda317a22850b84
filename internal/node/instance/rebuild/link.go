package rebuild

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/fileops"
	"github.com/holdfast-db/holdfast/internal/node/instance/linkset"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// This file upgrades a standby by hard links, in place of a clone. The old data directory is only
// read until the new one replaces it, so a rollback can use it for as long as with a clone.

// LinkSetFunc opens the set of an upgraded primary. Its error wraps os.ErrNotExist if there is none.
type LinkSetFunc func(ctx context.Context, of cluster.NodeID) (io.ReadCloser, error)

const (
	// upstreamStartWait covers the start of the upgraded primary, which begins with this agent's.
	upstreamStartWait = 10 * time.Second
	// linkTries bounds the attempts that fail for a reason which may pass.
	linkTries = 4
	// trialStartTimeout bounds the start of a linked directory, which has no WAL to replay.
	trialStartTimeout = time.Minute
)

// linkProgress is the rebuilder's memory of its attempts. It requires the staging area's lock.
type linkProgress struct {
	of       cluster.Member // the upstream
	failures int
}

// errInterrupted marks a failure that another attempt may not meet.
var errInterrupted = errors.New("cannot reach the primary")

// LinkFrom reports whether it has replaced an old version's data directory. Without an error, the
// caller clones otherwise.
func (rb *Rebuilder) LinkFrom(ctx context.Context, upstream cluster.Member) (linked bool, err error) {
	if rb.agent.LinkSet == nil || !rb.data.HasOtherMajor() || datadir.MajorIn(rb.DataDir) > rb.Major {
		return false, nil
	}
	if err := wait.Until(ctx, 20*time.Millisecond, rb.staging.Mu.TryLock); err != nil {
		return false, err
	}
	defer rb.staging.Mu.Unlock()
	if rb.link.of != upstream {
		rb.link = linkProgress{of: upstream}
	} else if rb.link.failures >= linkTries {
		return false, nil
	}
	at, cred, err := rb.peers.Resolve(ctx, upstream.Node)
	if err != nil {
		return false, err
	}
	var c *pgx.Conn
	err = wait.Retry(ctx, upstreamStartWait, 50*time.Millisecond, func() (err error) {
		c, err = rb.peers.Dial(ctx, at, cred, false)
		return err
	})
	if err != nil {
		return false, err
	}
	defer session.Close(c)
	began := time.Now()
	switch err = rb.linkWith(ctx, c, cloneSource{node: upstream.Node, at: at, cred: cred}, upstream); {
	case err == nil:
		rb.Log.Info("linked the data directory to the new version", "took", time.Since(began))
		return true, nil
	case ctx.Err() != nil || !rb.data.HasOtherMajor():
		return false, err
	case errors.Is(err, errInterrupted) || c.IsClosed():
		if rb.link.failures++; rb.link.failures < linkTries {
			return false, fmt.Errorf("link the data directory: %w", err)
		}
	}
	rb.link.failures = linkTries
	rb.Log.Warn("cannot link the data directory, cloning instead", "reason", err)
	return false, nil
}

// linkWith builds and installs the new directory. c is a session on the upstream.
func (rb *Rebuilder) linkWith(ctx context.Context, c *pgx.Conn, source cloneSource, upstream cluster.Member) error {
	if err := disklayout.CheckMounts(rb.DataDir); err != nil {
		return err
	}
	if err := staging.StopServersIn(rb.DataDir); err != nil {
		return err
	}
	if err := rb.discardLinked(); err != nil {
		return err
	}
	body, err := rb.agent.LinkSet(ctx, upstream.Node)
	if errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%s keeps no files for that", upstream.Node)
	} else if err != nil {
		return fmt.Errorf("%w: %w", errInterrupted, err)
	}
	defer body.Close() //nolint:errcheck // only read
	set, err := linkset.Open(interruptible{body})
	if err != nil {
		return err
	}
	defer set.Close()
	if err := rb.checkLink(set.Source, upstream); err != nil {
		return err
	}
	n, err := datadir.NewIncarnation()
	if err != nil {
		return err
	}
	if err = rb.removeLeftovers(); err != nil {
		return err
	}
	if err = rb.removeUnusedTablespaces(); err != nil {
		return err
	}
	plan, err := rb.planLayout(ctx, c, fromNothing)
	if err != nil {
		return err
	}
	slot := pgname.Slot(cluster.Member{Node: rb.Self, Incarnation: n})
	if err = rb.buildLinked(ctx, set, plan); err == nil {
		err = rb.copyLinkSlot(ctx, source, slot)
	}
	if err == nil {
		err = os.Rename(rb.staging.LinkedDir(), rb.staging.NewDir())
	}
	if err == nil {
		err = rb.installClone(ctx, n, plan)
	}
	if err != nil && rb.data.HasOtherMajor() { // the primary drops the slot when it sees another incarnation
		err = errors.Join(err, rb.removeUnfinished(plan))
	}
	return err
}

// interruptible tells a broken connection from a damaged set.
type interruptible struct{ io.Reader }

func (r interruptible) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		err = fmt.Errorf("%w: %w", errInterrupted, err)
	}
	return n, err
}

func (rb *Rebuilder) checkLink(source change.LinkSource, upstream cluster.Member) error {
	dir := rb.DataDir
	control, err := wal.ReadControl(dir)
	if err != nil {
		return err
	}
	own := linkset.StoppedAt(control, wal.ShutDownInRecovery)
	own.Clean = own.Clean && !rb.data.RewindInterrupted() && !fileops.Exists(filepath.Join(dir, "backup_label"))
	return change.CheckLink(change.LinkFacts{Source: source, Upstream: upstream, Own: own,
		Sound: rb.agent.Sound != 0 && rb.agent.Sound == datadir.IncarnationIn(dir)})
}

// discardLinked removes an unfinished attempt. Its stages go with the next plan.
func (rb *Rebuilder) discardLinked() error {
	if !fileops.Exists(rb.staging.LinkedDir()) {
		return nil
	}
	if err := staging.StopServersIn(rb.staging.LinkedDir()); err != nil {
		return err
	}
	return os.RemoveAll(rb.staging.LinkedDir())
}

// buildLinked fills linkedDir, and proves that it starts.
func (rb *Rebuilder) buildLinked(ctx context.Context, set *linkset.Set, plan *clonePlan) error {
	t := linkset.Target{Old: rb.DataDir, OldMajor: datadir.MajorIn(rb.DataDir), New: rb.staging.LinkedDir(), Elsewhere: map[string]string{"pg_wal": plan.wal.dir}}
	var spaces []uint32
	for _, x := range plan.spaces {
		spaces, t.Elsewhere[fmt.Sprint("pg_tblspc/", x.oid)] = append(spaces, x.oid), x.dir
	}
	if slices.Sort(spaces); !slices.Equal(spaces, set.Tablespaces) {
		return errors.New("a tablespace was created or dropped since the upgrade")
	}
	if err := rb.MakeDir(t.New, 0o700); err != nil {
		return err
	}
	if err := rb.makeStages(plan); err != nil {
		return err
	}
	if err := rb.User.As(func() error { return set.Build(t) }); err != nil {
		return err
	}
	next := rb.Sibling(t.New, rb.BinDir, rb.Major)
	err := rb.User.As(func() error { return plan.old.CopyLinks(t.New) })
	if err != nil {
		return err
	}
	if err = next.WriteDurable(filepath.Join(t.New, "standby.signal"), nil); err != nil {
		return err
	}
	if err = pgconf.New(next, rb.config.UserConfig()).Write(pgconf.BlockAll); err != nil {
		return err
	}
	return tryStandby(ctx, next)
}

// tryStandby starts a standby that has no source of WAL, and so writes to no table.
func tryStandby(ctx context.Context, en *pgenv.Env) error {
	ctx, cancel := context.WithTimeout(ctx, trialStartTimeout)
	defer cancel()
	limits, err := wal.ReadLimits(en.DataDir)
	if err != nil {
		return err
	}
	settings := []string{"data_directory=" + en.DataDir, "external_pid_file=", "primary_conninfo=", "restore_command=", "hot_standby=on"}
	for i, name := range wal.LimitNames {
		settings = append(settings, fmt.Sprintf("%s=%d", name, limits[i]))
	}
	install, err := localpg.Find(ctx, en.BinDir, en.Major, en.User.Name)
	if err != nil {
		return err
	}
	s, err := install.Start(ctx, en.DataDir, settings...)
	if err != nil {
		return err
	}
	defer s.Kill()
	if err := s.AwaitReady(); err != nil {
		return fmt.Errorf("the linked directory does not start: %w", err)
	}
	return s.Stop()
}

// copyLinkSlot makes the upstream retain all WAL of the new version for slot.
func (rb *Rebuilder) copyLinkSlot(ctx context.Context, on cloneSource, slot string) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	c, err := rb.peers.DialAs(ctx, on.at, on.cred, pgname.RoleReplication, false)
	if err != nil {
		return fmt.Errorf("%w: %w", errInterrupted, err)
	}
	defer session.Close(c)
	if _, err := c.Exec(ctx, "SELECT pg_catalog.pg_copy_physical_replication_slot($1, $2)", linkset.Slot, slot); err != nil {
		return fmt.Errorf("reserve the WAL since the upgrade: %w", err)
	}
	return nil
}
