package rebuild

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/archive/repair"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/fileops"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// A clone that has files to start from is a repair: it gathers them in newDir and the stages, and
// fetches only the pages that differ. It is then installed like any other clone.

// basis is what a clone starts from.
type basis int

const (
	fromNothing basis = iota
	fromDataDir
	fromLeftover // of an interrupted clone, seed or repair
)

// repairTries bounds the failed repairs after which a clone copies everything.
const repairTries = 3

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

// ServeRepair answers another member's Config.Repair.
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
		Server: func(ctx context.Context) (*pgx.ConnConfig, error) {
			c, err := rb.sessions.Connect(ctx)
			if err != nil {
				return nil, err
			}
			defer session.Close(c)
			return c.Config(), nil
		},
	}.Serve(ctx, request, response)
}

func (rb *Rebuilder) exchangeWith(node cluster.NodeID) repair.Exchange {
	return func(ctx context.Context, request io.Reader) (io.ReadCloser, error) {
		return rb.agent.Repair(ctx, node, request)
	}
}

// chooseBasis decides whether a clone of source is a repair.
func (rb *Rebuilder) chooseBasis(ctx context.Context, source cluster.NodeID) (basis, error) {
	found := fromDataDir
	if leftover, _ := os.ReadDir(rb.staging.NewDir()); !rb.data.HasDataDir() && len(leftover) > 0 {
		found = fromLeftover
	} else if datadir.MajorIn(rb.DataDir) != rb.Major {
		return fromNothing, nil
	}
	if rb.agent.Repair == nil || fileops.Exists(rb.fullCopyPath()) {
		return fromNothing, nil
	} else if rb.failedRepairs >= repairTries {
		rb.Log.Warn("repair failed repeatedly, copying everything")
		return fromNothing, nil
	}
	ctx, cancel := context.WithTimeout(ctx, probeSourceTimeout)
	defer cancel()
	err := rb.exchangeWith(source).Probe(ctx)
	if errors.Is(err, errors.ErrUnsupported) {
		rb.Log.Info("the source runs another release of holdfast, copying everything", "source", source)
		return fromNothing, nil
	} else if err != nil && found == fromDataDir && !errors.Is(err, repair.ErrDisconnected) { // a full copy keeps the directory until it succeeds
		rb.Log.Warn("the source cannot serve a repair, copying everything", "error", err)
		return fromNothing, nil
	}
	return found, err
}

// clearForClone removes what a killed attempt left, unless this one resumes it.
func (rb *Rebuilder) clearForClone(b basis) error {
	if b == fromLeftover {
		rb.killOrphanedBackups()
		if err := fileops.Remove(rb.data.PendingIncarnationPath()); err != nil {
			return err
		}
		return rb.staging.RemoveDirectory(rb.staging.OldDir())
	}
	if err := rb.removeLeftovers(); err != nil {
		return err
	}
	if err := rb.removeUnusedTablespaces(); err != nil {
		rb.Log.Warn("cannot remove unused tablespace copies", "error", err)
	}
	return nil
}

// clearAfterFailure keeps a failed clone's files if they are all that the next attempt can start from.
func (rb *Rebuilder) clearAfterFailure(plan *clonePlan) error {
	full := slices.ContainsFunc(plan.all(), func(x placement) bool { return diskspace.IsNearlyFull(x.dir) }) || diskspace.IsNearlyFull(rb.staging.NewDir())
	if rb.agent.Repair != nil && !rb.data.HasDataDir() && !full {
		return nil
	}
	return rb.removeUnfinished(plan)
}

// removeUnfinished removes all that an attempt at a new data directory has written.
func (rb *Rebuilder) removeUnfinished(plan *clonePlan) error {
	if err := rb.removeLeftovers(); err != nil {
		return err
	}
	if err := rb.removeStages(plan); err != nil {
		return err
	}
	return rb.removeUnusedTablespaces()
}

// adoptStages gives the tablespaces of an interrupted attempt the names that p expects.
func (rb *Rebuilder) adoptStages(p *clonePlan) {
	_ = rb.removeStages(&clonePlan{wal: p.wal}) // the WAL is fetched anew
	for _, x := range p.spaces {
		parent, prefix := filepath.Dir(x.dir), fmt.Sprint(filepath.Base(rb.DataDir), staging.TablespaceSuffix, x.oid, "-")
		as := func(fn func() error) error { return fn() }
		if x.location != "" {
			prefix, as = filepath.Base(disklayout.Stage(x.location, "")), rb.User.As
		}
		entries, _ := os.ReadDir(parent)
		for _, e := range entries {
			// The data directory that was set aside or moved may link to one beside it.
			if old := filepath.Join(parent, e.Name()); strings.HasPrefix(e.Name(), prefix) && !fileops.Exists(x.dir) && (x.location != "" || rb.isUnusedTablespace(old)) {
				_ = as(func() error { return os.Rename(old, x.dir) }) // otherwise it is fetched again
			}
		}
	}
}

// gather puts the files that a repair starts from into newDir and the stages. The data directory
// itself is used only if it is not needed as a copy of the data, or if a second one does not fit.
func (rb *Rebuilder) gather(ctx context.Context, source cloneSource, plan *clonePlan) error {
	if err := rb.makeStages(plan); err != nil || source.basis == fromLeftover {
		return err
	}
	if plan.tight || rb.agent.Redundant != nil && rb.agent.Redundant() {
		return rb.takeDataDir(plan)
	}
	rb.Log.Info("repairing a local copy, because the data directory may be needed until then")
	if err := rb.MakeDir(rb.staging.NewDir(), 0o700); err != nil {
		return err
	}
	trees := map[string]string{rb.DataDir: rb.staging.NewDir()}
	var done, total int64
	for _, x := range plan.spaces {
		_, copies := rb.tablespaceOf(rb.DataDir, x.oid)
		for _, dir := range copies {
			trees[dir] = filepath.Join(x.dir, filepath.Base(dir))
		}
	}
	for from := range trees {
		total += diskspace.TreeSize(from) - diskspace.TreeSize(filepath.Join(from, "pg_wal"))
	}
	return rb.User.As(func() (err error) {
		for from, to := range trees {
			if err == nil {
				err = copyForRepair(ctx, from, to, func(bytes int64) {
					done += bytes
					rb.setCloneProgress(&Copy{From: source.node, Phase: "copying the local files", Done: done, Total: max(done, total)})
				})
			}
		}
		return err
	})
}

// tablespaceOf returns where dataDir has a tablespace, and this major version's directories there.
func (rb *Rebuilder) tablespaceOf(dataDir string, oid uint32) (location string, copies []string) {
	location, _ = os.Readlink(filepath.Join(dataDir, "pg_tblspc", fmt.Sprint(oid)))
	if !filepath.IsAbs(location) {
		return "", nil
	}
	copies, _ = disklayout.Copies(location, rb.staging.TablespaceVersion())
	return filepath.Clean(location), slices.DeleteFunc(copies, func(dir string) bool { return !strings.HasPrefix(filepath.Base(dir), rb.staging.TablespaceVersion()) })
}

// takeDataDir moves the data directory to newDir. From then on this node has none, to an agent of
// any release. An empty one takes its place, because postgres.data may be a link to it.
func (rb *Rebuilder) takeDataDir(plan *clonePlan) error {
	if err := os.Rename(rb.DataDir, rb.staging.NewDir()); err != nil {
		return datadir.ExplainRenameError(err)
	}
	rb.walCache.Invalidate()
	if err := cmp.Or(rb.MakeDir(rb.DataDir, 0o700), atomicfile.SyncDir(filepath.Dir(rb.DataDir))); err != nil {
		return err
	}
	err := rb.User.As(func() error {
		data, err := os.OpenRoot(rb.staging.NewDir())
		if err != nil {
			return err
		}
		if err := cmp.Or(repair.Block(data), data.Close()); err != nil {
			return err
		}
		for _, x := range plan.spaces {
			location, copies := rb.tablespaceOf(rb.staging.NewDir(), x.oid)
			for _, dir := range copies {
				if slices.Contains(plan.owned, location) || rb.isUnusedTablespace(location) {
					_ = os.Rename(dir, filepath.Join(x.dir, filepath.Base(dir))) // otherwise it is fetched again
				}
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return rb.removeOldCopies(plan, nil)
}

// copyForRepair copies the directories and files below from, but nothing that lets the copy start.
// It passes over what it cannot read, which the repair fetches.
func copyForRepair(ctx context.Context, from, to string, copied func(bytes int64)) error {
	return filepath.WalkDir(from, func(path string, e fs.DirEntry, walkErr error) (err error) {
		name, _ := filepath.Rel(from, path)
		switch {
		case walkErr != nil, name == "PG_VERSION", name == "global/pg_control":
		case e.IsDir() && (name == "pg_wal" || e.Name() == "lost+found"):
			return fs.SkipDir
		case e.IsDir():
			err = os.MkdirAll(filepath.Join(to, name), 0o700)
		case e.Type().IsRegular():
			var bytes int64
			bytes, err = copyUnflushed(path, filepath.Join(to, name))
			copied(bytes)
		}
		if errors.Is(err, syscall.ENOSPC) {
			return err
		}
		return ctx.Err()
	})
}

// copyUnflushed shares the blocks where the file system can.
func copyUnflushed(from, to string) (int64, error) {
	in, err := os.Open(from)
	if err != nil {
		return 0, err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return 0, err
	}
	bytes, err := io.Copy(out, in)
	return bytes, cmp.Or(err, out.Close())
}

// repairNewDir fills newDir as baseBackup does.
func (rb *Rebuilder) repairNewDir(ctx context.Context, source cloneSource, slot string, plan *clonePlan) (err error) {
	defer func() {
		if err != nil && ctx.Err() == nil && !errors.Is(err, repair.ErrDisconnected) {
			rb.failedRepairs++
		}
	}()
	if err := rb.gather(ctx, source, plan); err != nil {
		return err
	}
	rb.Log.Info("repairing the data directory", "source", source.node, "resumed", source.basis == fromLeftover)
	return rb.User.As(func() (err error) {
		roots := map[uint32]*os.Root{}
		for _, x := range append([]placement{{dir: rb.staging.NewDir()}}, plan.spaces...) {
			if roots[x.oid], err = os.OpenRoot(x.dir); err != nil {
				return err
			}
			defer func() { _ = roots[x.oid].Close() }()
		}
		if err := rb.repairRoots(ctx, roots, source, slot, plan); err != nil {
			return fmt.Errorf("repair from %s: %w", source.node, err)
		}
		return nil
	})
}

// repairRoots runs as the Postgres user.
func (rb *Rebuilder) repairRoots(ctx context.Context, roots map[uint32]*os.Root, source cloneSource, slot string, plan *clonePlan) error {
	data := roots[0]
	dir, err := repair.Begin(ctx, roots, "pg_wal")
	if err != nil {
		return err
	}
	walDir, err := emptyWALDir(data, plan.wal.dir)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	stream := &backupWAL{peers: rb.peers, source: source, slot: slot, dir: walDir}
	defer func() { cancel(nil); stream.wg.Wait() }()
	got, err := dir.Fetch(ctx, rb.exchangeWith(source.node), repair.Steps{
		Read: func() error { // that may have taken long enough for the slot to be lost
			if source.standby {
				return nil
			}
			if err := rb.peers.DropSlot(ctx, source.at, source.cred, slot); err != nil {
				return err
			}
			return rb.peers.CreateSlot(ctx, source.at, source.cred, slot)
		},
		Started: func(start basebackup.Start) error {
			if len(start.Tablespaces) != len(plan.spaces) || slices.ContainsFunc(start.Tablespaces, func(oid uint32) bool { return roots[oid] == nil }) {
				return errors.New("its tablespaces have changed")
			}
			stream.start(ctx, start, cancel)
			return nil
		},
		Emptied: rb.keepEmptiedPages(source.node),
		Progress: func(p archive.Progress) {
			rb.setCloneProgress(&Copy{From: source.node, Phase: p.Phase, Done: p.Done, Total: p.Total})
		},
	})
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	rb.setCloneProgress(&Copy{From: source.node, Phase: "flushing to disk"})
	for _, x := range plan.spaces {
		if err == nil {
			err = data.Symlink(x.dir, fmt.Sprint("pg_tblspc/", x.oid))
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
	rb.Log.Info("repaired the data directory", "bytes", got.Size, "written_bytes", dir.Written(), "network_bytes", got.Traffic, "wal_bytes", stream.received)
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
