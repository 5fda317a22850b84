package staging

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/restored"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// This file makes and removes the copy that a rollback restores beside the running server.

const (
	restoredName = "restored.json" // in the state directory; written last, and removed first

	// restoreMargin keeps a copy that just fits from being given up at once.
	restoreMargin = diskspace.MinFree / 2
)

var errRebuilding = errors.New("this member is being rebuilt")

// RestoredDir holds the copy, and after a rollback the directory that it has replaced.
func (sa *Area) RestoredDir() string { return sa.DataDir + restoredSuffix }

func (sa *Area) restoredPath() string { return filepath.Join(sa.StateDir, restoredName) }

// Restored returns the complete copy, or nil. It does no I/O.
func (sa *Area) Restored() *api.RestoredCopy { return sa.complete.Load() }

// loadRestored ignores a record that does not describe RestoredDir.
func (sa *Area) loadRestored() {
	var r api.RestoredCopy
	text, _ := os.ReadFile(sa.restoredPath())
	if json.Unmarshal(text, &r) != nil || r.Format != restored.Format || r.Incarnation != datadir.IncarnationIn(sa.RestoredDir()) {
		sa.complete.Store(nil)
		return
	}
	sa.complete.Store(&r)
}

// Restore makes a copy. There must be no complete one. A rebuild cancels it.
func (sa *Area) Restore(ctx context.Context, plan restored.Plan) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if err := sa.lockUnlessRebuilding(ctx); err != nil {
		return err
	}
	defer sa.mu.Unlock()
	sa.cancelRestore.Store(&cancel)
	defer sa.cancelRestore.Store(nil)
	if err := sa.removeRestored(); err != nil {
		return err
	}
	l, err := sa.planRestore(plan)
	if err != nil {
		return err
	}
	go sa.watchSpace(ctx, l, cancel)
	if err := sa.fillRestored(ctx, l, plan); err != nil {
		copyErr := sa.removeRestored()
		stagesErr := sa.removeStages(l.all())
		return errors.Join(err, copyErr, stagesErr)
	}
	return nil
}

// lockUnlessRebuilding waits out a cleanup.
func (sa *Area) lockUnlessRebuilding(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if wait.Until(ctx, 20*time.Millisecond, sa.mu.TryLock) != nil {
		return errRebuilding
	}
	return nil
}

// planRestore places the copy's WAL and tablespaces, and checks that it fits.
func (sa *Area) planRestore(plan restored.Plan) (*Layout, error) {
	live, err := disklayout.Read(sa.DataDir)
	if err != nil || HasLeftovers(sa.DataDir) {
		return nil, errRebuilding
	}
	if err := disklayout.CheckMounts(sa.DataDir); err != nil {
		return nil, err
	}
	var tablespaces []Placement
	for _, oid := range slices.Sorted(maps.Keys(plan.Tablespaces)) {
		tablespaces = append(tablespaces, Placement{OID: oid, Source: plan.Tablespaces[oid], Size: -1})
	}
	liveBytes := diskspace.TreeSize(sa.DataDir) - diskspace.TreeSize(filepath.Join(sa.DataDir, "pg_wal"))
	for _, oid := range slices.Sorted(maps.Keys(live.Tablespaces)) { // replay may create it
		location := live.Tablespaces[oid]
		liveBytes += diskspace.TreeSize(location)
		if !slices.ContainsFunc(tablespaces, func(x Placement) bool { return x.OID == oid || x.Source == location }) {
			tablespaces = append(tablespaces, Placement{OID: oid, Size: -1})
		}
	}
	l, err := sa.PlanLayout(tablespaces, false)
	if err != nil {
		return nil, err
	}
	size := max(plan.BackupBytes, min(plan.BackupBytes+plan.WALBytes, liveBytes))
	walBytes := min(plan.WALBytes, 2<<30) + 64<<20 // restartpoints remove the rest
	if l.WAL.Dir != "" {                           // it is replayed on the data disk
		size += walBytes
	}
	disks, err := sa.Measure(l, size, walBytes)
	for _, d := range disks {
		free, reserve, err := sa.restoreSpace(d.Path)
		if err != nil {
			return nil, err
		}
		if d.Needed > 0 && free < d.Needed+reserve+restoreMargin {
			return nil, fmt.Errorf("%w in %s: the copy needs about %s, %s must stay free for the running database, and %s is free",
				restored.ErrNoSpace, d.Path, units.Bytes(d.Needed), units.Bytes(reserve+restoreMargin), units.Bytes(free))
		}
	}
	return l, err
}

// restoreSpace returns the free bytes of a path's file system, and those below which a copy must go.
// The running server needs diskspace.MinFree.
func (sa *Area) restoreSpace(path string) (free, reserve int64, err error) {
	free, size, err := diskspace.StatFor(path)
	reserve = 3 * diskspace.MinFree / 2
	if sa.InPod {
		reserve = max(reserve, restored.PodReserve(size))
	}
	return free, reserve, err
}

// watchSpace ends a restore before it harms the running server.
func (sa *Area) watchSpace(ctx context.Context, l *Layout, cancel context.CancelCauseFunc) {
	for wait.Sleep(ctx, 100*time.Millisecond) {
		for _, x := range append(l.all(), Placement{Dir: sa.RestoredDir()}) {
			if !fileops.Exists(x.Dir) {
				continue
			}
			free, reserve, err := sa.restoreSpace(x.Dir)
			if err == nil && free < reserve {
				cancel(fmt.Errorf("%w in %s: the restore stopped with %s free", restored.ErrNoSpace, filepath.Dir(x.Dir), units.Bytes(free)))
			}
		}
	}
}

// RestoredCrowds reports whether the running server is about to need the copy's space.
func (sa *Area) RestoredCrowds() bool {
	return slices.ContainsFunc([]string{sa.DataDir, filepath.Join(sa.DataDir, "pg_wal")}, func(dir string) bool {
		free, reserve, err := sa.restoreSpace(dir)
		return err == nil && free < reserve
	})
}

func (sa *Area) fillRestored(ctx context.Context, l *Layout, plan restored.Plan) error {
	dir, tablespaces := sa.RestoredDir(), map[string]string{}
	for _, x := range l.Tablespaces {
		tablespaces[fmt.Sprint(x.OID)] = x.Dir
	}
	r, err := plan.Fill(ctx, dir, sa.TablespacePrefix()+strconv.FormatInt(time.Now().UnixNano(), 36)+"-", tablespaces)
	if err != nil {
		return err
	}
	if l.WAL.Dir != "" {
		if err := sa.User.As(func() error { return moveWAL(dir, l.WAL.Dir) }); err != nil {
			return fmt.Errorf("move the copy's WAL to %s: %w", l.WAL.Dir, err)
		}
	}
	found, err := sa.inspectRestored()
	if err != nil {
		return err
	}
	if found.End < r.Stop {
		return fmt.Errorf("the copy's WAL ends at %s, before %s", found.End.Text(), r.Stop.Text())
	}
	r.Format, r.Made, r.History = restored.Format, time.Now(), found.History
	r.End.Timeline, r.End.End = found.History[len(found.History)-1].Timeline, found.End
	if r.Incarnation, err = datadir.NewIncarnation(); err != nil {
		return err
	}
	if err := sa.WriteDurable(filepath.Join(dir, datadir.IncarnationName), fmt.Appendln(nil, uint64(r.Incarnation))); err != nil {
		return err
	}
	text, err := json.Marshal(r)
	if err = cmp.Or(err, context.Cause(ctx)); err != nil {
		return err
	}
	if err := sa.WriteDurable(sa.restoredPath(), text); err != nil {
		return err
	}
	sa.complete.Store(&r)
	return nil
}

// moveWAL moves the pg_wal of dataDir to stage, which may be on another disk, and links to it.
func moveWAL(dataDir, stage string) error {
	from := filepath.Join(dataDir, "pg_wal")
	err := filepath.WalkDir(from, func(path string, e os.DirEntry, err error) error {
		name, _ := filepath.Rel(from, path)
		switch {
		case err != nil:
			return err
		case e.IsDir():
			return os.Mkdir(filepath.Join(stage, name), 0o700)
		}
		return fileops.Copy(path, filepath.Join(stage, name))
	})
	if err == nil {
		err = os.RemoveAll(from)
	}
	if err == nil {
		err = os.Symlink(stage, from)
	}
	for _, dir := range []string{filepath.Join(stage, "archive_status"), stage, filepath.Dir(stage), dataDir} {
		if err == nil {
			err = atomicfile.SyncDir(dir)
		}
	}
	return err
}

func (sa *Area) inspectRestored() (found wal.Report, err error) {
	err = sa.User.As(func() (err error) {
		found, err = wal.Inspect(sa.RestoredDir(), wal.Options{Sync: true})
		return err
	})
	if err == nil && (len(found.History) == 0 || found.Replayable < found.End) {
		err = fmt.Errorf("its WAL cannot be replayed: %s", found.Why)
	}
	if err != nil {
		return found, fmt.Errorf("inspect the restored copy: %w", err)
	}
	return found, nil
}

// CheckRestored stops a server on the copy, and checks that nobody has promoted or changed it.
func (sa *Area) CheckRestored(r *api.RestoredCopy) error {
	if err := StopServersIn(sa.RestoredDir()); err != nil {
		return err
	}
	found, err := sa.inspectRestored()
	if err != nil {
		return err
	}
	if found.End != r.End.End || !slices.Equal(found.History, r.History) || !fileops.Exists(filepath.Join(sa.RestoredDir(), "standby.signal")) {
		return errors.New("the restored copy was promoted or changed")
	}
	return nil
}

// ForgetRestored makes the copy a leftover.
func (sa *Area) ForgetRestored() error {
	sa.complete.Store(nil)
	return fileops.Remove(sa.restoredPath())
}

// RemoveRestored removes a copy that is unfinished or forgotten, or the directory that one has replaced.
func (sa *Area) RemoveRestored(ctx context.Context) error {
	if !fileops.Exists(sa.RestoredDir()) {
		return nil
	}
	if err := sa.lockUnlessRebuilding(ctx); err != nil {
		return err
	}
	defer sa.mu.Unlock()
	return sa.removeRestored()
}

// DiscardRestored is for a rebuild, which holds the lock. It needs the same stages.
func (sa *Area) DiscardRestored() error {
	if err := sa.ForgetRestored(); err != nil {
		return err
	}
	return sa.removeRestored()
}

func (sa *Area) removeRestored() error {
	dir := sa.RestoredDir()
	switch {
	case sa.Restored() != nil:
		return errors.New("the restored copy is still in use")
	case !fileops.Exists(dir):
		return nil
	}
	if err := StopServersIn(dir); err != nil {
		return err
	}
	own, _ := disklayout.Read(dir)
	live, liveErr := disklayout.Read(sa.DataDir)
	var stages []Placement
	for _, location := range slices.Concat(own.Locations(), live.Locations()) {
		if fileops.Exists(location) {
			stages = append(stages, Placement{location: location})
		}
	}
	if liveErr == nil { // otherwise it is unknown what is in use
		if err := sa.removeDroppedTablespaces(own, live); err != nil {
			return err
		}
	}
	if err := sa.removeStages(stages); err != nil {
		return err
	}
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	return sa.removeUnusedTablespaces()
}

// removeDroppedTablespaces empties the locations that only the replaced data directory used.
func (sa *Area) removeDroppedTablespaces(replaced, live disklayout.Layout) error {
	return sa.User.As(func() error {
		for oid, location := range replaced.Tablespaces {
			linked, _ := sa.tablespaceOf(sa.RestoredDir(), oid) // a copy links to a stage in it
			if linked != location || slices.Contains(live.Locations(), location) || sa.usedByAnotherServer(location) {
				continue
			}
			if err := disklayout.RemoveCopies(location, sa.tablespaceVersion()); err != nil {
				return err
			}
		}
		return nil
	})
}
