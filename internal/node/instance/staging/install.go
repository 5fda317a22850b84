package staging

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// CompleteLinked moves the linked directory to NewDir, from where it is installed like a clone.
func (sa *Area) CompleteLinked() error { return os.Rename(sa.LinkedDir(), sa.NewDir()) }

// Label makes NewDir a standby's directory with incarnation n, and saves n as pending.
func (sa *Area) Label(n cluster.Incarnation, l *Layout) error {
	if err := sa.WriteDurable(filepath.Join(sa.NewDir(), "standby.signal"), nil); err != nil {
		return err
	}
	if err := sa.WriteDurable(filepath.Join(sa.NewDir(), datadir.IncarnationName), fmt.Appendln(nil, uint64(n))); err != nil {
		return err
	}
	if err := sa.CopyLinks(l, sa.NewDir()); err != nil {
		return err
	}
	return sa.savePending(n)
}

func (sa *Area) savePending(n cluster.Incarnation) error {
	return sa.WriteDurable(sa.data.PendingIncarnationPath(), fmt.Appendln(nil, uint64(n)))
}

// Swap makes NewDir the data directory. The old one stays in the area until RemoveOld.
func (sa *Area) Swap() error { return sa.swap(sa.NewDir()) }

// swap exchanges the data directory with staged. Not every file system can do that in one step, so
// a crash may leave both directories in the area.
func (sa *Area) swap(staged string) error {
	err := unix.Renameat2(unix.AT_FDCWD, staged, unix.AT_FDCWD, sa.DataDir, unix.RENAME_EXCHANGE)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS) {
		err = sa.swapByRenames(staged)
	}
	if err != nil {
		return datadir.ExplainRenameError(err)
	}
	return atomicfile.SyncDir(filepath.Dir(sa.DataDir))
}

func (sa *Area) swapByRenames(staged string) error {
	if !fileops.Exists(sa.DataDir) || !fileops.Exists(staged) {
		return os.Rename(staged, sa.DataDir)
	}
	if err := os.Rename(sa.DataDir, sa.oldDir()); err != nil {
		return err
	}
	if err := os.Rename(staged, sa.DataDir); err != nil {
		return errors.Join(err, os.Rename(sa.oldDir(), sa.DataDir))
	}
	return nil
}

// Settle moves the new data directory's WAL and tablespaces out of their stages.
func (sa *Area) Settle() error {
	if err := sa.User.As(func() error { return disklayout.Settle(sa.DataDir, sa.tablespaceVersion()) }); err != nil {
		return err
	}
	sa.walCache.Invalidate()
	return nil
}

// Finish gives the new data directory this node's configuration, and records its incarnation.
func (sa *Area) Finish(n cluster.Incarnation) error {
	if err := sa.config.Write(pgconf.BlockAll); err != nil {
		return err
	}
	if err := fileops.Remove(sa.data.RewindMarkerPath()); err != nil { // it referred to the old directory
		return err
	}
	return sa.data.SaveIncarnation(sa.DataDir, n)
}

// leftovers is the only reader of what an earlier agent process has left.
func (sa *Area) leftovers() (change.Leftovers, error) {
	pending, err := datadir.ReadIncarnation(sa.data.PendingIncarnationPath())
	left := change.Leftovers{Pending: pending, Staged: datadir.IncarnationIn(sa.NewDir()), InPlace: datadir.IncarnationIn(sa.DataDir),
		Directory: fileops.Exists(sa.DataDir), HasData: sa.data.HasDataDir()}
	if r := sa.Restored(); r != nil {
		left.Restored = r.Incarnation
	}
	return left, err
}

// Recover runs when the agent starts. It installs an upgraded directory whose incarnation is elected,
// and completes an installation that a crash interrupted. CleanUp does the slow rest.
func (sa *Area) Recover(elected cluster.Incarnation) error {
	if err := sa.EndConversion(); err != nil {
		return err
	}
	if err := sa.swapConversion(elected); err != nil {
		return err
	}
	sa.loadRestored()
	left, err := sa.leftovers()
	if err != nil {
		return err
	}
	for _, step := range change.ResumeRebuild(left) {
		switch step {
		case change.SwapData:
			err = sa.Swap()
		case change.SwapCopy:
			err = sa.swapRestored()
		case change.SettleLayout:
			sa.Log.Info("resuming installation of the data directory")
			err = sa.Settle()
		case change.FinishInstall:
			err = sa.Finish(left.Pending)
		case change.ClearStaging: // see CleanUp
		default:
			err = change.UnknownStepError{Step: step}
		}
		if err != nil {
			return err
		}
	}
	return nil
}
