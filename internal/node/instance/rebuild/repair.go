package rebuild

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/archive/repair"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// A repair starts from the files of the old data directory or of an interrupted attempt, and fetches
// only the pages that differ. It is then installed like a clone.

// probeSourceTimeout allows for a look at each of the source's files.
const probeSourceTimeout = 2 * time.Minute

func (rb *Rebuilder) fullCopyPath() string { return filepath.Join(rb.StateDir, "full-copy") }

// SetFullCopy says whether the next clone must copy everything. It survives a restart.
func (rb *Rebuilder) SetFullCopy(full bool) error {
	if !full {
		return fileops.Remove(rb.fullCopyPath())
	}
	return atomicfile.Options{}.Write(rb.fullCopyPath(), []byte("the next clone copies everything\n"), 0o600)
}

// ServeRepair answers another member's Agent.Repair.
func (rb *Rebuilder) ServeRepair(ctx context.Context, request io.Reader, response io.Writer) error {
	checkScratch := func(bytes int64) error {
		free, err := diskspace.Free(rb.StateDir)
		if err == nil && free < 2*bytes+diskspace.MinFree {
			err = fmt.Errorf("%s on %s has no room for %d MB of page digests", rb.StateDir, rb.Self, bytes>>20+1)
		}
		return err
	}
	return repair.Source{
		ScratchDir: rb.StateDir, CheckScratch: checkScratch,
		Check: func() error {
			if f := rb.data.ScanData(true); f.Linked || f.Severity == dircheck.BreaksCopy {
				return fmt.Errorf("%s cannot be copied: %s", rb.Self, f.Text)
			}
			return checkScratch(diskspace.TreeSize(filepath.Join(rb.DataDir, "base")) / pagelist.PageSize * pagelist.HashSize)
		},
		Server: func(ctx context.Context) (basebackup.Server, error) {
			c, err := rb.sessions.Connect(ctx)
			if err != nil {
				return basebackup.Server{}, err
			}
			defer session.Close(c)
			return basebackup.Server{Login: c.Config(), As: rb.User.As}, nil
		},
	}.Serve(ctx, request, response)
}

func (rb *Rebuilder) exchangeWith(node cluster.NodeID) repair.Exchange {
	return func(ctx context.Context, request io.Reader) (io.ReadCloser, error) {
		return rb.agent.Repair(ctx, node, request)
	}
}

// probeSource asks whether the source can serve a repair.
func (a *attempt) probeSource(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, probeSourceTimeout)
	defer cancel()
	err := a.exchangeWith(a.source.Node).Probe(ctx)
	a.facts.Probe = change.Probe{Err: err, Unsupported: errors.Is(err, errors.ErrUnsupported), Disconnected: errors.Is(err, repair.ErrDisconnected)}
	if a.facts.Probe.Unsupported {
		a.Log.Info("the source runs another release of holdfast, copying everything", "source", a.source.Node)
	} else if a.facts.Method() != change.ByRepair {
		a.Log.Warn("the source cannot serve a repair, copying everything", "error", err)
	}
}

// countFailedRepair ignores a cancellation and a lost connection, after which a repair can resume.
func (a *attempt) countFailedRepair(ctx context.Context, cause error) {
	repairing := slices.Contains([]change.Step{change.TakeData, change.CopyData, change.FetchPages}, a.facts.After)
	if !repairing || ctx.Err() != nil || errors.Is(cause, repair.ErrDisconnected) {
		return
	}
	a.failedRepairs++
	if a.failedRepairs == change.RepairTries {
		a.Log.Warn("repair failed repeatedly, copying everything")
	}
}

func (a *attempt) copyData(ctx context.Context) error {
	a.Log.Info("repairing a local copy, because the data directory may be needed until then")
	return a.staging.CopyData(ctx, a.layout, func(done, total int64) {
		a.setCloneProgress(&api.Copy{From: a.source.Node, Phase: "copying the local files", Done: done, Total: total})
	})
}

// fetchPages turns the files in the staging area into a base backup of the source.
func (a *attempt) fetchPages(ctx context.Context) error {
	if err := a.staging.MakeStages(a.layout); err != nil {
		return err
	}
	a.Log.Info("repairing the data directory", "source", a.source.Node, "resumed", a.facts.Resumes())
	return a.User.As(func() (err error) {
		roots := map[uint32]*os.Root{}
		for _, x := range append([]staging.Placement{{Dir: a.staging.NewDir()}}, a.layout.Tablespaces...) {
			if roots[x.OID], err = os.OpenRoot(x.Dir); err != nil {
				return err
			}
			defer func() { _ = roots[x.OID].Close() }()
		}
		if err := a.repairRoots(ctx, roots); err != nil {
			return fmt.Errorf("repair from %s: %w", a.source.Node, err)
		}
		return nil
	})
}

// repairRoots runs as the Postgres user.
func (a *attempt) repairRoots(ctx context.Context, roots map[uint32]*os.Root) error {
	data, source, slot := roots[0], a.source, a.slotOf(a.incarnation)
	dir, err := repair.Begin(ctx, roots, "pg_wal")
	if err != nil {
		return err
	}
	walDir, err := emptyWALDir(data, a.layout.WAL.Dir)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	stream := &backupWAL{peers: a.peers, source: source, standby: a.fromStandby(), slot: slot, dir: walDir}
	defer func() { cancel(nil); stream.wg.Wait() }()
	var replayFrom wal.LSN
	keep := a.keepEmptiedPages(source.Node)
	got, err := dir.Fetch(ctx, a.exchangeWith(source.Node), repair.Steps{
		Read: func() error { // that may have taken long enough for the slot to be lost
			if a.fromStandby() {
				return nil
			}
			if err := a.peers.DropSlot(ctx, source.at, source.cred, slot); err != nil {
				return err
			}
			return a.peers.CreateSlot(ctx, source.at, source.cred, slot)
		},
		Started: func(start basebackup.Start) error {
			if len(start.Tablespaces) != len(a.layout.Tablespaces) || slices.ContainsFunc(start.Tablespaces, func(oid uint32) bool { return roots[oid] == nil }) {
				return errors.New("its tablespaces have changed")
			}
			replayFrom = start.LSN
			stream.start(ctx, start, cancel)
			return nil
		},
		Emptied: func(file pagelist.Path, n int64, page []byte) error {
			if a.onChain && changedAfter(page, replayFrom) {
				return nil // replay restores it from a full-page image
			}
			return keep(file, n, page)
		},
		Progress: func(p archiveapi.Progress) {
			a.setCloneProgress(&api.Copy{From: source.Node, Phase: p.Phase, Done: p.Done, Total: p.Total})
		},
	})
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	a.setCloneProgress(&api.Copy{From: source.Node, Phase: "flushing to disk"})
	for _, x := range a.layout.Tablespaces {
		if err == nil {
			err = data.Symlink(x.Dir, fmt.Sprint("pg_tblspc/", x.OID))
		}
	}
	if err == nil {
		err = data.WriteFile("standby.signal", nil, 0o600)
	}
	if err == nil {
		err = dir.Flush(ctx)
	}
	if err == nil {
		err = stream.finish(ctx, got.LSN)
	}
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	a.Log.Info("repaired the data directory", "bytes", got.Size, "written_bytes", dir.Written(), "network_bytes", got.Traffic, "wal_bytes", stream.received)
	return repair.Unblock(data)
}

// emptyWALDir gives data an empty pg_wal, which links to stage unless that is "", and returns its path.
func emptyWALDir(data *os.Root, stage string) (string, error) {
	dir := filepath.Join(data.Name(), "pg_wal")
	err := data.RemoveAll("pg_wal")
	if stage != "" {
		if err == nil {
			err = fileops.EmptyDir(stage)
		}
		if err == nil {
			err = data.Symlink(stage, "pg_wal")
		}
	}
	if err != nil {
		return dir, err
	}
	return dir, os.MkdirAll(filepath.Join(dir, "archive_status"), 0o700)
}
