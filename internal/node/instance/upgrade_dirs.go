package instance

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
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

func (en *env) upgradeDir() string       { return en.cfg.DataDir + ".holdfast-upgrade" }
func (en *env) rehearsalDir() string     { return en.upgradeDir() + "-check" }
func (en *env) upgradeSocketDir() string { return filepath.Join(en.cfg.RunDir, "upgrade") }
func (en *env) upgradeLogPath() string   { return filepath.Join(en.cfg.StateDir, "pg_upgrade.log") }

// convertingPath exists while pg_upgrade may be using the data directory.
func (en *env) convertingPath() string { return filepath.Join(en.cfg.StateDir, "converting") }

// majorIn returns the major version of a data directory, or 0.
func majorIn(dir string) int {
	b, _ := os.ReadFile(filepath.Join(dir, "PG_VERSION"))
	major, _ := strconv.Atoi(strings.TrimSpace(string(b)))
	return major
}

// hasOtherMajor reports whether an upgrade, or its rollback, has left the data directory behind.
func (en *env) hasOtherMajor() bool {
	if en.cfg.Major == 0 {
		return false
	}
	have := majorIn(en.cfg.DataDir)
	return have != 0 && have != en.cfg.Major
}

// HasOtherMajor reports whether the data directory waits to be replaced after an upgrade.
func (i *Instance) HasOtherMajor() bool { return i.hasOtherMajor() }

// releaseOldDirectory undoes what pg_upgrade did to the data directory.
func (en *env) releaseOldDirectory() error {
	if !exists(en.convertingPath()) {
		return nil
	}
	if err := cmp.Or(stopServersIn(en.upgradeDir()), stopServersIn(en.cfg.DataDir)); err != nil {
		return err
	}
	control := filepath.Join(en.cfg.DataDir, "global", "pg_control")
	err := en.user.as(func() error {
		if exists(control) || !exists(control+".old") {
			return nil
		}
		return errors.Join(os.Rename(control+".old", control), atomicfile.SyncDir(filepath.Dir(control)))
	})
	if err != nil {
		return err
	}
	return remove(en.convertingPath())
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
func (en *env) installConversion() error {
	if en.cfg.Elected == 0 || directoryIncarnation(en.upgradeDir()) != en.cfg.Elected || majorIn(en.upgradeDir()) != en.major {
		return nil
	}
	en.log.Info("installing the upgraded data directory")
	if err := en.writeDurable(en.pendingIncarnationPath(), fmt.Appendln(nil, uint64(en.cfg.Elected))); err != nil {
		return err
	}
	err := unix.Renameat2(unix.AT_FDCWD, en.upgradeDir(), unix.AT_FDCWD, en.cfg.DataDir, unix.RENAME_EXCHANGE)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS) || errors.Is(err, fs.ErrNotExist) { // not every file system can exchange
		if err = os.Rename(en.cfg.DataDir, en.oldDir()); err == nil || errors.Is(err, fs.ErrNotExist) {
			err = os.Rename(en.upgradeDir(), en.cfg.DataDir)
		}
	}
	return cmp.Or(explainRenameError(err), atomicfile.SyncDir(filepath.Dir(en.cfg.DataDir)))
}

// Conversion returns the incarnation in a leftover of an upgrade, which is 0 if it is unfinished.
func (i *Instance) Conversion() (_ cluster.Incarnation, found bool) {
	return directoryIncarnation(i.upgradeDir()), exists(i.upgradeDir())
}

// DiscardConversion deletes an unused new directory, or the old one that it has replaced.
func (i *Instance) DiscardConversion() error {
	if !i.rebuilder.cloneMu.TryLock() { // a clone stages its WAL in the same place
		return errors.New("a clone is in progress")
	}
	defer i.rebuilder.cloneMu.Unlock()
	if err := stopServersIn(i.upgradeDir()); err != nil {
		return err
	}
	if err := i.discardRehearsal(); err != nil {
		return err
	}
	if layout, _ := disklayout.Read(i.cfg.DataDir); layout.WAL != "" {
		if err := i.user.as(func() error { return disklayout.RemoveStages(i.cfg.DataDir, layout.WAL) }); err != nil {
			return err
		}
	}
	if major := majorIn(i.upgradeDir()); major != i.major {
		if err := i.removeTablespaceCopies(i.cfg.DataDir, major); err != nil { // pg_upgrade may have died before it linked one
			return err
		}
	}
	if err := i.removeDirectory(i.upgradeDir()); err != nil {
		return err
	}
	return os.RemoveAll(i.upgradeSocketDir())
}

// removeDirectory deletes a former data directory. Each major version has its own part of a
// tablespace, which no clone of another replaces.
func (en *env) removeDirectory(dir string) error {
	if major := majorIn(dir); major != en.major {
		if err := en.removeTablespaceCopies(dir, major); err != nil {
			return err
		}
	}
	return os.RemoveAll(dir)
}

func (en *env) removeTablespaceCopies(dir string, major int) error {
	if major == 0 || major == majorIn(en.cfg.DataDir) {
		return nil
	}
	return en.user.as(func() (err error) {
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
