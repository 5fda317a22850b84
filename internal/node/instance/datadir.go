package instance

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// dataDirectory creates and adopts the data directory and tracks its identity.
type dataDirectory struct {
	*env
	config *pgConfig

	status dirStatusCache

	mu          sync.Mutex
	incarnation cluster.Incarnation
}

// newDataDirectory does no I/O.
func newDataDirectory(en *env, config *pgConfig) *dataDirectory {
	dd := &dataDirectory{env: en, config: config}
	dd.status.read, dd.status.log = dd.readStatus, en.log
	return dd
}

const incarnationName = "holdfast.incarnation"

// currentIncarnation returns the incarnation that the agent last installed, or 0.
func (dd *dataDirectory) currentIncarnation() cluster.Incarnation {
	dd.mu.Lock()
	defer dd.mu.Unlock()
	return dd.incarnation
}

// newIncarnation returns a random number of at most 16 digits, which keeps slot names short.
func newIncarnation() (cluster.Incarnation, error) {
	var b [8]byte
	if _, err := rand.Read(b[:]); err != nil {
		return 0, err
	}
	return cluster.Incarnation(binary.LittleEndian.Uint64(b[:])&(1<<53-1) | 1<<52), nil
}

// saveIncarnation durably records n in dir and then in the state directory. A data directory
// is managed only if both agree.
func (dd *dataDirectory) saveIncarnation(dir string, n cluster.Incarnation) error {
	text := []byte(strconv.FormatUint(uint64(n), 10) + "\n")
	ctl, err := wal.ReadControl(dir)
	if err != nil {
		return err
	}
	for _, f := range []struct {
		path string
		text []byte
	}{
		{dd.pendingIncarnationPath(), text},
		{filepath.Join(dir, incarnationName), text},
		{filepath.Join(dd.cfg.StateDir, systemName), []byte(strconv.FormatUint(ctl.System, 10) + "\n")},
		{filepath.Join(dd.cfg.StateDir, "incarnation"), text},
	} {
		if err := dd.writeDurable(f.path, f.text); err != nil {
			return err
		}
	}
	dd.mu.Lock()
	dd.incarnation = n
	dd.mu.Unlock()
	return remove(dd.pendingIncarnationPath())
}

// systemName holds the system identifier of the directory that the agent made last.
const systemName = "system"

// finishInstall completes the installation of a data directory that a crash interrupted.
func (sa *stagingArea) finishInstall() error {
	next, err := readIncarnation(sa.data.pendingIncarnationPath())
	if err == nil && next != 0 && !exists(sa.cfg.DataDir) && directoryIncarnation(sa.newDir()) == next {
		err = errors.Join(os.Rename(sa.newDir(), sa.cfg.DataDir), atomicfile.SyncDir(filepath.Dir(sa.cfg.DataDir))) // crashed between two renames
	}
	if err != nil || next == 0 || next != directoryIncarnation(sa.cfg.DataDir) {
		return err
	}
	sa.log.Info("resuming installation of the data directory")
	if err := sa.settleLayout(); err != nil {
		return err
	}
	if err := sa.config.write(ssnBlockAll); err != nil {
		return err
	}
	if err := remove(sa.data.rewindMarkerPath()); err != nil { // it referred to the old directory
		return err
	}
	return sa.data.saveIncarnation(sa.cfg.DataDir, next)
}

// readIncarnation reads an incarnation file. It returns 0 if the file is missing.
func readIncarnation(path string) (cluster.Incarnation, error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseUint(strings.TrimSpace(string(data)), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("%s does not contain a number: %w", path, err)
	}
	return cluster.Incarnation(n), nil
}

// directoryIncarnation returns the incarnation recorded in dir, or 0.
func directoryIncarnation(dir string) cluster.Incarnation {
	n, err := readIncarnation(filepath.Join(dir, incarnationName))
	if err != nil {
		return 0
	}
	return n
}

func (dd *dataDirectory) signalStandby() error {
	if err := remove(filepath.Join(dd.cfg.DataDir, "recovery.signal")); err != nil {
		return err
	}
	if path := filepath.Join(dd.cfg.DataDir, "standby.signal"); !exists(path) {
		return dd.writeDurable(path, nil)
	}
	return nil
}

func (dd *dataDirectory) readStatus() (dirStatus, error) {
	v := dirStatus{shortage: diskShortage(dd.cfg.DataDir)}
	v.free, v.size, _ = diskSpace(filepath.Join(dd.cfg.DataDir, "pg_wal"))
	var err error
	if v.exists, err = checkExists(filepath.Join(dd.cfg.DataDir, "PG_VERSION")); err != nil || !v.exists {
		return v, err
	}
	if v.otherMajor = dd.hasOtherMajor(); v.otherMajor {
		v.exists = false
		return v, nil
	}
	if dd.rewindInterrupted() { // pg_rewind may have overwritten the incarnation file
		v.incarnation, v.standby = dd.currentIncarnation(), true
		return v, nil
	}
	if v.incarnation, err = readIncarnation(filepath.Join(dd.cfg.DataDir, incarnationName)); err != nil {
		return v, fmt.Errorf("read incarnation: %w", err)
	}
	v.standby, err = checkExists(filepath.Join(dd.cfg.DataDir, "standby.signal"))
	return v, err
}

// lostControlFile reports whether pg_control is missing or invalid. An I/O error proves neither,
// and pg_upgrade only renames the file.
func (dd *dataDirectory) lostControlFile() bool {
	path := filepath.Join(dd.cfg.DataDir, "global", "pg_control")
	text, err := os.ReadFile(path)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist) && !exists(path+".old")
	}
	_, err = wal.ParseControl(text)
	return err != nil
}

// load reads the stored incarnation.
func (dd *dataDirectory) load() (err error) {
	dd.mu.Lock()
	defer dd.mu.Unlock()
	dd.incarnation, err = readIncarnation(filepath.Join(dd.cfg.StateDir, "incarnation"))
	return err
}

// IsManaged reports whether an agent with this state directory has installed a data directory.
func IsManaged(stateDir string) bool { return exists(filepath.Join(stateDir, "incarnation")) }

// adoptedName marks a state directory whose first data directory did not come from its own initdb.
const adoptedName = "adopted"

// Adopted reports whether the first data directory was adopted or restored.
func (dd *dataDirectory) Adopted() bool { return exists(filepath.Join(dd.cfg.StateDir, adoptedName)) }
