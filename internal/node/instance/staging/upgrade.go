package staging

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/fileops"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// This file installs and discards a Conversion's directory. Every step can be repeated after a crash.

func (sa *Area) UpgradeDir() string       { return sa.DataDir + ".holdfast-upgrade" }
func (sa *Area) RehearsalDir() string     { return sa.UpgradeDir() + "-check" }
func (sa *Area) UpgradeSocketDir() string { return filepath.Join(sa.RunDir, "upgrade") }

// ConvertingPath exists while pg_upgrade may be using the data directory.
func (sa *Area) ConvertingPath() string { return filepath.Join(sa.StateDir, "converting") }

// ReleaseOldDirectory undoes what pg_upgrade did to the data directory.
func (sa *Area) ReleaseOldDirectory() error {
	if !fileops.Exists(sa.ConvertingPath()) {
		return nil
	}
	if err := cmp.Or(StopServersIn(sa.UpgradeDir()), StopServersIn(sa.DataDir)); err != nil {
		return err
	}
	control := filepath.Join(sa.DataDir, "global", "pg_control")
	err := sa.User.As(func() error {
		if fileops.Exists(control) || !fileops.Exists(control+".old") {
			return nil
		}
		return errors.Join(os.Rename(control+".old", control), atomicfile.SyncDir(filepath.Dir(control)))
	})
	if err != nil {
		return err
	}
	return fileops.Remove(sa.ConvertingPath())
}

// StopServersIn stops a server that outlived pg_upgrade.
func StopServersIn(dir string) error {
	for began := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		all, signal := proc.InDataDir(dir), syscall.SIGINT
		switch waited := time.Since(began); {
		case len(all) == 0:
			return nil
		case waited > 20*time.Second:
			return fmt.Errorf("process %d still uses %s", all[0].PID, dir)
		case waited > 10*time.Second:
			signal = syscall.SIGQUIT
		}
		for _, p := range all {
			if p.IsPostmaster() {
				_ = proc.Signal(p, signal)
			}
		}
	}
}

// InstallConversion swaps in the directory that the cluster has elected. finishInstall does the rest.
func (sa *Area) InstallConversion(elected cluster.Incarnation) error {
	if elected == 0 || datadir.IncarnationIn(sa.UpgradeDir()) != elected || datadir.MajorIn(sa.UpgradeDir()) != sa.Major {
		return nil
	}
	sa.Log.Info("installing the upgraded data directory")
	if err := sa.WriteDurable(sa.data.PendingIncarnationPath(), fmt.Appendln(nil, uint64(elected))); err != nil {
		return err
	}
	err := unix.Renameat2(unix.AT_FDCWD, sa.UpgradeDir(), unix.AT_FDCWD, sa.DataDir, unix.RENAME_EXCHANGE)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS) || errors.Is(err, fs.ErrNotExist) { // not every file system can exchange
		if err = os.Rename(sa.DataDir, sa.OldDir()); err == nil || errors.Is(err, fs.ErrNotExist) {
			err = os.Rename(sa.UpgradeDir(), sa.DataDir)
		}
	}
	return cmp.Or(datadir.ExplainRenameError(err), atomicfile.SyncDir(filepath.Dir(sa.DataDir)))
}

// Conversion returns the incarnation in a leftover of an upgrade, which is 0 if it is unfinished.
func (sa *Area) Conversion() (_ cluster.Incarnation, found bool) {
	return datadir.IncarnationIn(sa.UpgradeDir()), fileops.Exists(sa.UpgradeDir())
}

// DiscardConversion deletes an unused new directory, or the old one that it has replaced.
func (sa *Area) DiscardConversion() error {
	if !sa.Mu.TryLock() { // a clone stages its WAL in the same place
		return errors.New("a clone is in progress")
	}
	defer sa.Mu.Unlock()
	if err := StopServersIn(sa.UpgradeDir()); err != nil {
		return err
	}
	if err := sa.DiscardRehearsal(); err != nil {
		return err
	}
	if layout, _ := disklayout.Read(sa.DataDir); layout.WAL != "" {
		if err := sa.User.As(func() error { return disklayout.RemoveStages(sa.DataDir, layout.WAL) }); err != nil {
			return err
		}
	}
	if major := datadir.MajorIn(sa.UpgradeDir()); major != sa.Major {
		if err := sa.removeTablespaceCopies(sa.DataDir, major); err != nil { // pg_upgrade may have died before it linked one
			return err
		}
	}
	if err := sa.RemoveDirectory(sa.UpgradeDir()); err != nil {
		return err
	}
	return os.RemoveAll(sa.UpgradeSocketDir())
}

// RemoveDirectory deletes a former data directory. Each major version has its own part of a
// tablespace, which no clone of another replaces.
func (sa *Area) RemoveDirectory(dir string) error {
	if major := datadir.MajorIn(dir); major != sa.Major {
		if err := sa.removeTablespaceCopies(dir, major); err != nil {
			return err
		}
	}
	return os.RemoveAll(dir)
}

func (sa *Area) removeTablespaceCopies(dir string, major int) error {
	if major == 0 || major == datadir.MajorIn(sa.DataDir) {
		return nil
	}
	return sa.User.As(func() (err error) {
		for _, path := range TablespaceCopies(dir, major) {
			err = errors.Join(err, os.RemoveAll(path))
		}
		return err
	})
}

// TablespaceCopies returns a major version's directories in the tablespaces of dir.
func TablespaceCopies(dir string, major int) (paths []string) {
	links, _ := os.ReadDir(filepath.Join(dir, "pg_tblspc"))
	for _, link := range links {
		location := filepath.Join(dir, "pg_tblspc", link.Name())
		entries, _ := os.ReadDir(location)
		for _, e := range entries {
			if strings.HasPrefix(e.Name(), fmt.Sprintf("PG_%d_", major)) {
				paths = append(paths, filepath.Join(location, e.Name()))
			}
		}
	}
	return paths
}

// LinkedDir shares its tables with the data directory, so nothing may write to them.
func (sa *Area) LinkedDir() string { return sa.UpgradeDir() + "-link" }

// LinkSetPath exists whenever linkset.Slot may. It is empty unless the set is complete.
func (sa *Area) LinkSetPath() string { return sa.UpgradeDir() + "-files" }

func (sa *Area) RehearsalDirs() (from, to string) {
	return filepath.Join(sa.RehearsalDir(), "old"), filepath.Join(sa.RehearsalDir(), "new")
}

func (sa *Area) DiscardRehearsal() error {
	from, to := sa.RehearsalDirs()
	if err := StopServersIn(from); err != nil {
		return err
	}
	if err := StopServersIn(to); err != nil {
		return err
	}
	return os.RemoveAll(sa.RehearsalDir())
}
