// Package datadir creates, adopts and sets aside the data directory, and tracks its incarnation and status.
package datadir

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
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// Directory creates and adopts the data directory and tracks its identity.
type Directory struct {
	*pgenv.Env
	config *pgconf.Config

	Status StatusCache

	mu          sync.Mutex
	incarnation cluster.Incarnation
}

// New does no I/O.
func New(en *pgenv.Env, config *pgconf.Config) *Directory {
	dd := &Directory{Env: en, config: config}
	dd.Status.read, dd.Status.log = dd.readStatus, en.Log
	return dd
}

const IncarnationName = "holdfast.incarnation"

// CurrentIncarnation returns the incarnation that the agent last installed, or 0.
func (dd *Directory) CurrentIncarnation() cluster.Incarnation {
	dd.mu.Lock()
	defer dd.mu.Unlock()
	return dd.incarnation
}

// NewIncarnation returns a random number of at most 16 digits, which keeps slot names short.
func NewIncarnation() (cluster.Incarnation, error) {
	var b [8]byte
	if _, err := rand.Read(b[:]); err != nil {
		return 0, err
	}
	return cluster.Incarnation(binary.LittleEndian.Uint64(b[:])&(1<<53-1) | 1<<52), nil
}

// SaveIncarnation durably records n in dir and then in the state directory. A data directory
// is managed only if both agree.
func (dd *Directory) SaveIncarnation(dir string, n cluster.Incarnation) error {
	text := []byte(strconv.FormatUint(uint64(n), 10) + "\n")
	ctl, err := wal.ReadControl(dir)
	if err != nil {
		return err
	}
	for _, f := range []struct {
		path string
		text []byte
	}{
		{dd.PendingIncarnationPath(), text},
		{filepath.Join(dir, IncarnationName), text},
		{filepath.Join(dd.StateDir, SystemName), []byte(strconv.FormatUint(ctl.System, 10) + "\n")},
		{filepath.Join(dd.StateDir, "incarnation"), text},
	} {
		if err := dd.WriteDurable(f.path, f.text); err != nil {
			return err
		}
	}
	dd.mu.Lock()
	dd.incarnation = n
	dd.mu.Unlock()
	return fileops.Remove(dd.PendingIncarnationPath())
}

// SystemName holds the system identifier of the directory that the agent made last.
const SystemName = "system"

// ReadIncarnation reads an incarnation file. It returns 0 if the file is missing.
func ReadIncarnation(path string) (cluster.Incarnation, error) {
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

// IncarnationIn returns the incarnation recorded in dir, or 0.
func IncarnationIn(dir string) cluster.Incarnation {
	n, err := ReadIncarnation(filepath.Join(dir, IncarnationName))
	if err != nil {
		return 0
	}
	return n
}

// SignalStandby makes the next start a standby's.
func (dd *Directory) SignalStandby() error {
	if err := fileops.Remove(filepath.Join(dd.DataDir, "recovery.signal")); err != nil {
		return err
	}
	if path := filepath.Join(dd.DataDir, "standby.signal"); !fileops.Exists(path) {
		return dd.WriteDurable(path, nil)
	}
	return nil
}

func (dd *Directory) readStatus() (dirStatus, error) {
	v := dirStatus{shortage: diskspace.WorstShortage(dd.DataDir)}
	v.free, v.size, _ = diskspace.Stat(filepath.Join(dd.DataDir, "pg_wal"))
	var err error
	if v.exists, err = fileops.CheckExists(filepath.Join(dd.DataDir, "PG_VERSION")); err != nil || !v.exists {
		return v, err
	}
	v.otherMajor = dd.HasOtherMajor()
	if v.otherMajor {
		v.exists = false
		return v, nil
	}
	if dd.RewindInterrupted() { // pg_rewind may have overwritten the incarnation file
		v.incarnation, v.standby = dd.CurrentIncarnation(), true
		return v, nil
	}
	if v.incarnation, err = ReadIncarnation(filepath.Join(dd.DataDir, IncarnationName)); err != nil {
		return v, fmt.Errorf("read incarnation: %w", err)
	}
	v.standby, err = fileops.CheckExists(filepath.Join(dd.DataDir, "standby.signal"))
	return v, err
}

// LostControlFile reports whether pg_control is missing or invalid. An I/O error proves neither,
// and pg_upgrade only renames the file.
func (dd *Directory) LostControlFile() bool {
	path := filepath.Join(dd.DataDir, "global", "pg_control")
	text, err := os.ReadFile(path)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist) && !fileops.Exists(path+".old")
	}
	_, err = wal.ParseControl(text)
	return err != nil
}

// Load reads the stored incarnation.
func (dd *Directory) Load() (err error) {
	dd.mu.Lock()
	defer dd.mu.Unlock()
	dd.incarnation, err = ReadIncarnation(filepath.Join(dd.StateDir, "incarnation"))
	return err
}

// IsManaged reports whether an agent with this state directory has installed a data directory.
func IsManaged(stateDir string) bool { return fileops.Exists(filepath.Join(stateDir, "incarnation")) }

// adoptedName marks a state directory whose first data directory did not come from its own initdb.
const adoptedName = "adopted"

// Adopted reports whether the first data directory was adopted or restored.
func (dd *Directory) Adopted() bool { return fileops.Exists(filepath.Join(dd.StateDir, adoptedName)) }

// PendingIncarnationPath records the incarnation being installed, so that an agent can finish
// after a crash.
func (dd *Directory) PendingIncarnationPath() string {
	return filepath.Join(dd.StateDir, PendingIncarnationName)
}

const PendingIncarnationName = "incarnation.next"

// RewindMarkerPath exists while a rewind may have left the data directory unusable.
func (dd *Directory) RewindMarkerPath() string {
	return filepath.Join(dd.StateDir, "rewinding")
}

// RewindInterrupted reports whether an unfinished rewind left the data directory unusable.
func (dd *Directory) RewindInterrupted() bool { return fileops.Exists(dd.RewindMarkerPath()) }

// HasDataDir reports whether there is a data directory, in whatever state.
func (dd *Directory) HasDataDir() bool {
	return fileops.Exists(filepath.Join(dd.DataDir, "PG_VERSION"))
}

// MajorIn returns the major version of a data directory, or 0.
func MajorIn(dir string) int {
	b, _ := os.ReadFile(filepath.Join(dir, "PG_VERSION"))
	major, _ := strconv.Atoi(strings.TrimSpace(string(b)))
	return major
}

// HasOtherMajor reports whether an upgrade, or its rollback, has left the data directory behind.
func (dd *Directory) HasOtherMajor() bool {
	if dd.ClusterMajor == 0 {
		return false
	}
	have := MajorIn(dd.DataDir)
	return have != 0 && have != dd.ClusterMajor
}

// HasUsableData reports whether the data directory is managed, and these programs may start it.
func (dd *Directory) HasUsableData() bool {
	return fileops.Exists(filepath.Join(dd.DataDir, IncarnationName)) && !dd.RewindInterrupted() && !dd.Converting() && !dd.HasOtherMajor()
}

// ScanData returns the worst problem with the directory's files. Without deep, it checks only the top.
func (dd *Directory) ScanData(deep bool) (f dircheck.Finding) {
	_ = dd.User.As(func() error {
		f = dircheck.Scan(dd.DataDir, deep)
		return nil
	})
	return f
}

// CheckLayout refuses a data directory that cannot be cloned to another host or rebuilt as it is.
func (dd *Directory) CheckLayout() error {
	return cmp.Or(pgconf.CheckPortable(dd.Env, pgconf.Read(dd.Env, nil)), disklayout.CheckMounts(fileops.ResolveSymlinks(dd.DataDir)))
}

// layoutName holds the last known layout, for a rebuild after the data directory is lost.
const layoutName = "layout.json"

// RecordLayout saves the data directory's layout if it has changed. It reports false, and
// returns the saved one, if the directory has none.
func (dd *Directory) RecordLayout() (l disklayout.Layout, current bool) {
	path := filepath.Join(dd.StateDir, layoutName)
	saved, _ := os.ReadFile(path)
	l, err := disklayout.Read(dd.DataDir)
	if err != nil {
		l = disklayout.Layout{}
		if json.Unmarshal(saved, &l) != nil || l.Format > disklayout.Format {
			return disklayout.Layout{}, false
		}
		return l, false
	}
	if text, _ := json.Marshal(l); !slices.Equal(text, saved) && (saved != nil || l.WAL != "" || len(l.Tablespaces)+len(l.Links) > 0) {
		_ = dd.WriteDurable(path, text) // the next poll tries again
	}
	return l, true
}

// Identity returns the system identifier and the timeline history of the data directory.
func (dd *Directory) Identity(context.Context) (system string, history []cluster.Branch, err error) {
	r, err := wal.Inspect(dd.DataDir, wal.Options{})
	if err != nil {
		return "", nil, fmt.Errorf("inspect data directory %s: %w", dd.DataDir, err)
	}
	return strconv.FormatUint(r.System, 10), r.History, nil
}
