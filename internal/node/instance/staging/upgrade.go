package staging

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// This file installs and discards a Conversion's directory. Every step can be repeated after a crash.

// UpgradeSocketDir is where pg_upgrade's servers listen.
func (sa *Area) UpgradeSocketDir() string { return filepath.Join(sa.RunDir, "upgrade") }

// convertingPath exists while pg_upgrade may be using the data directory.
func (sa *Area) convertingPath() string { return filepath.Join(sa.StateDir, "converting") }

// BeginConversion notes that pg_upgrade is about to use the data directory.
func (sa *Area) BeginConversion() error { return sa.WriteDurable(sa.convertingPath(), nil) }

// EndConversion undoes what pg_upgrade did to the data directory.
func (sa *Area) EndConversion() error {
	if !fileops.Exists(sa.convertingPath()) {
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
	return fileops.Remove(sa.convertingPath())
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

// swapConversion swaps in the upgraded directory if the cluster has elected it.
func (sa *Area) swapConversion(elected cluster.Incarnation) error {
	if elected == 0 || datadir.IncarnationIn(sa.UpgradeDir()) != elected || datadir.MajorIn(sa.UpgradeDir()) != sa.Major {
		return nil
	}
	sa.Log.Info("installing the upgraded data directory")
	if err := sa.savePending(elected); err != nil {
		return err
	}
	return sa.swap(sa.UpgradeDir())
}

// Conversion returns the incarnation in a leftover of an upgrade, which is 0 if it is unfinished.
func (sa *Area) Conversion() (_ cluster.Incarnation, found bool) {
	return datadir.IncarnationIn(sa.UpgradeDir()), fileops.Exists(sa.UpgradeDir())
}

// DiscardConversion deletes an unused new directory, or the old one that it has replaced.
func (sa *Area) DiscardConversion() error {
	if !sa.mu.TryLock() { // a clone stages its WAL in the same place
		return errors.New("a clone is in progress")
	}
	defer sa.mu.Unlock()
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
	if err := sa.removeDirectory(sa.UpgradeDir()); err != nil {
		return err
	}
	return os.RemoveAll(sa.UpgradeSocketDir())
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

// RehearsalDirs returns the old and the new version's directory in a rehearsal.
func (sa *Area) RehearsalDirs() (from, to string) {
	return filepath.Join(sa.RehearsalDir(), "old"), filepath.Join(sa.RehearsalDir(), "new")
}

// DiscardRehearsal stops and removes a rehearsal.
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
