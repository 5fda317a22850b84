package instance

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
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// This file installs and discards a Conversion's directory. Every step can be repeated after a crash.

func (sa *stagingArea) upgradeDir() string       { return sa.cfg.DataDir + ".holdfast-upgrade" }
func (sa *stagingArea) rehearsalDir() string     { return sa.upgradeDir() + "-check" }
func (sa *stagingArea) upgradeSocketDir() string { return filepath.Join(sa.cfg.RunDir, "upgrade") }

// convertingPath exists while pg_upgrade may be using the data directory.
func (sa *stagingArea) convertingPath() string { return filepath.Join(sa.cfg.StateDir, "converting") }

// releaseOldDirectory undoes what pg_upgrade did to the data directory.
func (sa *stagingArea) releaseOldDirectory() error {
	if !exists(sa.convertingPath()) {
		return nil
	}
	if err := cmp.Or(stopServersIn(sa.upgradeDir()), stopServersIn(sa.cfg.DataDir)); err != nil {
		return err
	}
	control := filepath.Join(sa.cfg.DataDir, "global", "pg_control")
	err := sa.user.as(func() error {
		if exists(control) || !exists(control+".old") {
			return nil
		}
		return errors.Join(os.Rename(control+".old", control), atomicfile.SyncDir(filepath.Dir(control)))
	})
	if err != nil {
		return err
	}
	return remove(sa.convertingPath())
}

// stopServersIn stops a server that outlived pg_upgrade.
func stopServersIn(dir string) error {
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

// installConversion swaps in the directory that the cluster has elected. finishInstall does the rest.
func (sa *stagingArea) installConversion(elected cluster.Incarnation) error {
	if elected == 0 || directoryIncarnation(sa.upgradeDir()) != elected || majorIn(sa.upgradeDir()) != sa.major {
		return nil
	}
	sa.log.Info("installing the upgraded data directory")
	if err := sa.writeDurable(sa.data.pendingIncarnationPath(), fmt.Appendln(nil, uint64(elected))); err != nil {
		return err
	}
	err := unix.Renameat2(unix.AT_FDCWD, sa.upgradeDir(), unix.AT_FDCWD, sa.cfg.DataDir, unix.RENAME_EXCHANGE)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS) || errors.Is(err, fs.ErrNotExist) { // not every file system can exchange
		if err = os.Rename(sa.cfg.DataDir, sa.oldDir()); err == nil || errors.Is(err, fs.ErrNotExist) {
			err = os.Rename(sa.upgradeDir(), sa.cfg.DataDir)
		}
	}
	return cmp.Or(explainRenameError(err), atomicfile.SyncDir(filepath.Dir(sa.cfg.DataDir)))
}

// Conversion returns the incarnation in a leftover of an upgrade, which is 0 if it is unfinished.
func (sa *stagingArea) Conversion() (_ cluster.Incarnation, found bool) {
	return directoryIncarnation(sa.upgradeDir()), exists(sa.upgradeDir())
}

// DiscardConversion deletes an unused new directory, or the old one that it has replaced.
func (sa *stagingArea) DiscardConversion() error {
	if !sa.mu.TryLock() { // a clone stages its WAL in the same place
		return errors.New("a clone is in progress")
	}
	defer sa.mu.Unlock()
	if err := stopServersIn(sa.upgradeDir()); err != nil {
		return err
	}
	if err := sa.discardRehearsal(); err != nil {
		return err
	}
	if layout, _ := disklayout.Read(sa.cfg.DataDir); layout.WAL != "" {
		if err := sa.user.as(func() error { return disklayout.RemoveStages(sa.cfg.DataDir, layout.WAL) }); err != nil {
			return err
		}
	}
	if major := majorIn(sa.upgradeDir()); major != sa.major {
		if err := sa.removeTablespaceCopies(sa.cfg.DataDir, major); err != nil { // pg_upgrade may have died before it linked one
			return err
		}
	}
	if err := sa.removeDirectory(sa.upgradeDir()); err != nil {
		return err
	}
	return os.RemoveAll(sa.upgradeSocketDir())
}

// removeDirectory deletes a former data directory. Each major version has its own part of a
// tablespace, which no clone of another replaces.
func (sa *stagingArea) removeDirectory(dir string) error {
	if major := majorIn(dir); major != sa.major {
		if err := sa.removeTablespaceCopies(dir, major); err != nil {
			return err
		}
	}
	return os.RemoveAll(dir)
}

func (sa *stagingArea) removeTablespaceCopies(dir string, major int) error {
	if major == 0 || major == majorIn(sa.cfg.DataDir) {
		return nil
	}
	return sa.user.as(func() (err error) {
		for _, path := range tablespaceCopies(dir, major) {
			err = errors.Join(err, os.RemoveAll(path))
		}
		return err
	})
}

// tablespaceCopies returns a major version's directories in the tablespaces of dir.
func tablespaceCopies(dir string, major int) (paths []string) {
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

// linkedDir shares its tables with the data directory, so nothing may write to them.
func (sa *stagingArea) linkedDir() string { return sa.upgradeDir() + "-link" }

// linkSetPath exists whenever linkset.Slot may. It is empty unless the set is complete.
func (sa *stagingArea) linkSetPath() string { return sa.upgradeDir() + "-files" }

func (sa *stagingArea) rehearsalDirs() (from, to string) {
	return filepath.Join(sa.rehearsalDir(), "old"), filepath.Join(sa.rehearsalDir(), "new")
}

func (sa *stagingArea) discardRehearsal() error {
	from, to := sa.rehearsalDirs()
	if err := stopServersIn(from); err != nil {
		return err
	}
	if err := stopServersIn(to); err != nil {
		return err
	}
	return os.RemoveAll(sa.rehearsalDir())
}
