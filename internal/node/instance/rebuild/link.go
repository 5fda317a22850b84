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

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/linkset"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// This file upgrades a standby by hard links, in place of a clone. The old data directory is only
// read until the new one replaces it, so a rollback can use it for as long as with a clone.

// LinkSetFunc opens the set of an upgraded primary. Its error wraps os.ErrNotExist if there is none.
type LinkSetFunc func(ctx context.Context, of cluster.NodeID) (io.ReadCloser, error)

const (
	// upstreamStartWait covers the start of the upgraded primary, which begins with this agent's.
	upstreamStartWait = 10 * time.Second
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

// tryLink reports whether it has replaced an old version's data directory. Without an error, the
// caller clones otherwise.
func (a *attempt) tryLink(ctx context.Context) (linked bool, err error) {
	err = wait.Retry(ctx, upstreamStartWait, 50*time.Millisecond, func() (err error) {
		a.onPrimary, err = a.peers.Dial(ctx, a.upstream.at, a.upstream.cred, false)
		return err
	})
	if err != nil {
		return false, err
	}
	defer session.Close(a.onPrimary)
	began := time.Now()
	switch err = a.execute(ctx); {
	case err == nil:
		a.Log.Info("linked the data directory to the new version", "took", time.Since(began))
		return true, nil
	case ctx.Err() != nil || !a.data.HasOtherMajor():
		return false, err
	case errors.Is(err, errInterrupted) || a.onPrimary.IsClosed():
		a.link.failures++
		if a.link.failures < change.LinkTries {
			return false, fmt.Errorf("link the data directory: %w", err)
		}
	}
	a.link.failures = change.LinkTries
	a.Log.Warn("cannot link the data directory, cloning instead", "reason", err)
	return false, nil
}

// openLinkSet asks the primary for its files, and checks that they fit this data directory.
func (a *attempt) openLinkSet(ctx context.Context) error {
	if err := disklayout.CheckMounts(a.DataDir); err != nil {
		return err
	}
	if err := staging.StopServersIn(a.DataDir); err != nil {
		return err
	}
	if err := a.staging.DiscardLinked(); err != nil {
		return err
	}
	body, err := a.agent.LinkSet(ctx, a.upstream.Node)
	if errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%s keeps no files for that", a.upstream.Node)
	} else if err != nil {
		return fmt.Errorf("%w: %w", errInterrupted, err)
	}
	a.deferred = append(a.deferred, func() { _ = body.Close() })
	if a.linkSet, err = linkset.Open(interruptible{body}); err != nil {
		return err
	}
	a.deferred = append(a.deferred, a.linkSet.Close)
	return a.checkLink(a.linkSet.Source, a.upstream.Member)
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

// linkFiles fills the staging area's LinkedDir, and proves that it starts.
func (a *attempt) linkFiles(ctx context.Context) error {
	t := linkset.Target{Old: a.DataDir, OldMajor: datadir.MajorIn(a.DataDir), New: a.staging.LinkedDir(), Elsewhere: map[string]string{"pg_wal": a.layout.WAL.Dir}}
	var spaces []uint32
	for _, x := range a.layout.Tablespaces {
		spaces, t.Elsewhere[fmt.Sprint("pg_tblspc/", x.OID)] = append(spaces, x.OID), x.Dir
	}
	slices.Sort(spaces)
	if !slices.Equal(spaces, a.linkSet.Tablespaces) {
		return errors.New("a tablespace was created or dropped since the upgrade")
	}
	if err := a.MakeDir(t.New, 0o700); err != nil {
		return err
	}
	if err := a.staging.MakeStages(a.layout); err != nil {
		return err
	}
	if err := a.User.As(func() error { return a.linkSet.Build(t) }); err != nil {
		return err
	}
	next := a.Sibling(t.New, a.BinDir, a.Major)
	err := a.staging.CopyLinks(a.layout, t.New)
	if err != nil {
		return err
	}
	if err = next.WriteDurable(filepath.Join(t.New, "standby.signal"), nil); err != nil {
		return err
	}
	if err = pgconf.New(next, a.config.UserConfig()).Write(pgconf.BlockAll); err != nil {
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

// reserveLinkWAL draws the new incarnation, and makes the primary retain all WAL of the new version
// for it. The linked directory is then complete.
func (a *attempt) reserveLinkWAL(ctx context.Context) (err error) {
	if a.incarnation, err = datadir.NewIncarnation(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	c, err := a.peers.DialAs(ctx, a.upstream.at, a.upstream.cred, pgname.RoleReplication, false)
	if err != nil {
		return fmt.Errorf("%w: %w", errInterrupted, err)
	}
	defer session.Close(c)
	if _, err := c.Exec(ctx, "SELECT pg_catalog.pg_copy_physical_replication_slot($1, $2)", linkset.Slot, a.slotOf(a.incarnation)); err != nil {
		return fmt.Errorf("reserve the WAL since the upgrade: %w", err)
	}
	return a.staging.CompleteLinked()
}
