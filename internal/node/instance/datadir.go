package instance

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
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

// pendingIncarnationPath records the incarnation being installed, so that an agent can finish
// after a crash.
func (dd *dataDirectory) pendingIncarnationPath() string {
	return filepath.Join(dd.cfg.StateDir, pendingIncarnationName)
}

const pendingIncarnationName = "incarnation.next"

func (dd *dataDirectory) rewindMarkerPath() string {
	return filepath.Join(dd.cfg.StateDir, "rewinding")
}

// rewindInterrupted reports whether an unfinished rewind left the data directory unusable.
func (dd *dataDirectory) rewindInterrupted() bool { return exists(dd.rewindMarkerPath()) }

func (dd *dataDirectory) hasDataDir() bool {
	return exists(filepath.Join(dd.cfg.DataDir, "PG_VERSION"))
}

// majorIn returns the major version of a data directory, or 0.
func majorIn(dir string) int {
	b, _ := os.ReadFile(filepath.Join(dir, "PG_VERSION"))
	major, _ := strconv.Atoi(strings.TrimSpace(string(b)))
	return major
}

// hasOtherMajor reports whether an upgrade, or its rollback, has left the data directory behind.
func (dd *dataDirectory) hasOtherMajor() bool {
	if dd.cfg.ClusterMajor == 0 {
		return false
	}
	have := majorIn(dd.cfg.DataDir)
	return have != 0 && have != dd.cfg.ClusterMajor
}

func (dd *dataDirectory) hasUsableData() bool {
	return exists(filepath.Join(dd.cfg.DataDir, incarnationName)) && !dd.rewindInterrupted() && !dd.converting.Load() && !dd.hasOtherMajor()
}

func (dd *dataDirectory) scanData(deep bool) (f dircheck.Finding) {
	_ = dd.user.as(func() error {
		f = dircheck.Scan(dd.cfg.DataDir, deep)
		return nil
	})
	return f
}

// checkLayout refuses a data directory that cannot be cloned to another host or rebuilt as it is.
func (dd *dataDirectory) checkLayout() error {
	return cmp.Or(checkPortable(dd.env, readConfFiles(dd.env, nil)), disklayout.CheckMounts(resolveSymlinks(dd.cfg.DataDir)))
}

// layoutName holds the last known layout, for a rebuild after the data directory is lost.
const layoutName = "layout.json"

// recordLayout saves the data directory's layout if it has changed. It reports false, and
// returns the saved one, if the directory has none.
func (dd *dataDirectory) recordLayout() (l disklayout.Layout, current bool) {
	path := filepath.Join(dd.cfg.StateDir, layoutName)
	saved, _ := os.ReadFile(path)
	l, err := disklayout.Read(dd.cfg.DataDir)
	if err != nil {
		l = disklayout.Layout{}
		if json.Unmarshal(saved, &l) != nil || l.Format > disklayout.Format {
			return disklayout.Layout{}, false
		}
		return l, false
	}
	if text, _ := json.Marshal(l); !slices.Equal(text, saved) && (saved != nil || l.WAL != "" || len(l.Tablespaces)+len(l.Links) > 0) {
		_ = dd.writeDurable(path, text) // the next poll tries again
	}
	return l, true
}

// Identity returns the system identifier and the timeline history of the data directory.
func (dd *dataDirectory) Identity(context.Context) (system string, history []cluster.Branch, err error) {
	r, err := wal.Inspect(dd.cfg.DataDir, wal.Options{})
	if err != nil {
		return "", nil, fmt.Errorf("inspect data directory %s: %w", dd.cfg.DataDir, err)
	}
	return strconv.FormatUint(r.System, 10), r.History, nil
}
