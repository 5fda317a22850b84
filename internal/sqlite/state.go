package sqlite

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

const (
	stateVersion  = 1
	stateFile     = "state.json"
	stoppingFile  = "stopping" // tells the next process that the lock is worth waiting for
	inspectPrefix = "inspect-"

	// Every release removes these with Litestream's local files, because of their prefix.
	overwrittenFile = "epoch-overwritten"
	stampFile       = "epoch-seal.json"
	endFile         = "epoch-end.json"

	roleStarting = replica.RoleStarting
	rolePrimary  = replica.RolePrimary
	roleStandby  = replica.RoleStandby
)

// state is the content of DB-holdfast/state.json.
type state struct {
	Version int    `json:"version"`
	Node    string `json:"node"`
	Role    string `json:"role"`

	// Closing is an epoch of a primary for which a last heartbeat may still be on its way.
	Closing uint64 `json:"closing,omitempty"`

	// SealAtStart says that another host may replace this primary while it is down.
	SealAtStart bool `json:"seal_at_start,omitempty"`

	// The rest describes a standby.
	Source       source           `json:"source,omitzero"`
	Database     string           `json:"database,omitempty"`
	Position     replica.Position `json:"position,omitzero"`
	Checksum     uint64           `json:"checksum,omitempty,string"`
	Updating     bool             `json:"updating,omitempty"` // the file may be torn; without a Checksum, it is discarded
	SchemaOffset uint32           `json:"schema_offset,omitempty"`
}

// discarded reports whether a standby's file waits to be overwritten.
func (s state) discarded() bool { return s.Role == roleStandby && s.Updating && s.Checksum == 0 }

// source is the stored form of bucket.Options.
type source struct {
	URL             string `json:"url"`
	Endpoint        string `json:"endpoint,omitempty"`
	Region          string `json:"region,omitempty"`
	PathStyle       *bool  `json:"path_style,omitempty"`
	CAFile          string `json:"ca_file,omitempty"`
	CredentialsFile string `json:"credentials_file,omitempty"`
	Profile         string `json:"profile,omitempty"`
}

// stateDir is the locked directory beside the database.
type stateDir struct {
	state
	handle   *os.File // holds the lock
	write    func(state []byte) error
	owner    replica.Owner
	place    string // the boot and the directory
	stopping bool
	reserved []*os.File

	socketMu sync.Mutex
	socket   *os.File // Litestream's
}

var (
	errManaged      = errors.New("another holdfast process manages")
	errStateDamaged = errors.New("damaged")
)

func lockStateDir(db string) (*stateDir, error) {
	if err := os.Mkdir(db+stateSuffix, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	handle, err := os.Open(db + stateSuffix)
	if err != nil {
		return nil, err
	}
	d := &stateDir{handle: handle}
	d.write = func(state []byte) error { return atomicfile.Write(d.path(stateFile), state, 0o600) }
	if err := d.load(db); err != nil {
		_ = handle.Close()
		return nil, err
	}
	return d, nil
}

func (d *stateDir) load(db string) (err error) {
	// The guards of a killed process hold the lock until they have killed its children.
	for deadline := time.Now().Add(time.Second); ; time.Sleep(20 * time.Millisecond) {
		if err = unix.Flock(int(d.handle.Fd()), unix.LOCK_EX|unix.LOCK_NB); !errors.Is(err, unix.EWOULDBLOCK) {
			break
		}
		if time.Now().After(deadline) {
			return refuse("%w %s: stop it first", errManaged, cmp.Or(rootOf(db), db))
		}
	}
	var st unix.Stat_t
	boot, bootErr := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err := errors.Join(err, bootErr, unix.Fstat(int(d.handle.Fd()), &st)); err != nil {
		return fmt.Errorf("lock %s: %w", d.handle.Name(), err)
	}
	if os.Geteuid() == 0 && st.Uid != 0 { // root's files would lock the service out
		return invalid("%s belongs to user %d: run as that user, with `sudo -u '#%[2]d'`", d.handle.Name(), st.Uid)
	}
	if d.state, err = readState(db); err != nil {
		return err
	}
	_ = os.Remove(d.path(stoppingFile))
	d.removeObsolete()
	d.place = string(fmt.Append(boot, st.Dev, st.Ino))
	d.identify()
	return atomicfile.SyncDir(filepath.Dir(db))
}

// removeObsolete deletes what only earlier releases use.
func (d *stateDir) removeObsolete() {
	entries, _ := os.ReadDir(d.handle.Name())
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), "reserve") || strings.HasPrefix(e.Name(), "orphan-") {
			_ = os.RemoveAll(d.path(e.Name()))
		}
	}
}

// forget durably removes the saved state.
func (d *stateDir) forget() error {
	if err := d.remove(stateFile); err != nil {
		return err
	}
	d.state = state{Node: d.Node}
	return nil
}

// remove durably deletes a file of the state directory, if it exists.
func (d *stateDir) remove(name string) error {
	if err := os.Remove(d.path(name)); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return d.handle.Sync()
}

// destroy deletes the directory of a database that no longer exists, and releases the lock.
func (d *stateDir) destroy() error {
	d.close()
	return os.RemoveAll(d.handle.Name())
}

// removeStateDir deletes the damaged state directory of db.
func removeStateDir(db string) error { return os.RemoveAll(db + stateSuffix) }

// removeState deletes the damaged state file of db.
func removeState(db string) error { return os.Remove(filepath.Join(db+stateSuffix, stateFile)) }

// isStopping reports whether the process that manages db is about to end.
func isStopping(db string) bool { return exists(filepath.Join(db+stateSuffix, stoppingFile)) }

func (d *stateDir) identify() {
	host, _ := os.Hostname()
	instance := sha256.Sum256([]byte(d.place + d.Node))
	d.owner = replica.Owner{Host: host, Node: d.Node, Instance: fmt.Sprintf("%x", instance[:12])}
}

// inherit continues with the state that this process had before it took the lock again.
func (d *stateDir) inherit(old state) error {
	if old.Role == "" {
		return nil
	}
	d.Node = old.Node
	d.identify()
	return d.save(old)
}

// inPlace reports whether the path still names the locked directory.
func (d *stateDir) inPlace() bool {
	locked, err := d.handle.Stat()
	current, pathErr := os.Stat(d.handle.Name())
	return err == nil && pathErr == nil && os.SameFile(locked, current)
}

// free returns the bytes that are free on the disk, or a huge number if it does not say.
func (d *stateDir) free() int64 {
	var disk unix.Statfs_t
	if unix.Statfs(d.path(""), &disk) != nil || disk.Blocks == 0 {
		return 1 << 62
	}
	return int64(disk.Bavail * uint64(disk.Bsize))
}

func readState(db string) (s state, err error) {
	path := filepath.Join(db+stateSuffix, stateFile)
	data, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return state{Node: rand.Text()}, nil
	case err != nil:
		return s, err
	}
	if err = json.Unmarshal(data, &s); s.Version > stateVersion {
		return s, invalid("%s has format version %d: upgrade holdfast", path, s.Version)
	}
	if err != nil || s.Node == "" || s.Role != rolePrimary && s.Role != roleStandby {
		return s, invalid("%s is %w: remove it and start again", path, errStateDamaged)
	}
	return s, nil
}

func (d *stateDir) save(s state) error {
	s.Version, s.Node = stateVersion, d.Node
	data, err := json.Marshal(s)
	if err != nil {
		return err
	}
	if err := d.write(append(data, '\n')); err != nil {
		return err
	}
	d.state = s
	return nil
}

func (d *stateDir) path(name string) string { return filepath.Join(d.handle.Name(), name) }

// close releases the lock, and removes the directory if nothing was saved in it.
func (d *stateDir) close() {
	_ = os.Remove(d.path(stoppingFile))
	_ = os.Remove(d.handle.Name())
	_ = d.handle.Close()
	d.socketMu.Lock()
	defer d.socketMu.Unlock()
	_ = d.socket.Close()
	d.socket = nil
}

// tempFile returns a file without a name, which no backup of the application's directory meets.
func (d *stateDir) tempFile() (*os.File, error) {
	f, err := os.OpenFile(d.path(""), unix.O_TMPFILE|os.O_RDWR, 0o600)
	if !errors.Is(err, unix.EOPNOTSUPP) {
		return f, err
	}
	if f, err = os.CreateTemp(d.path(""), "temp"); err == nil {
		_ = os.Remove(f.Name())
	}
	return f, err
}

func (d *stateDir) markStopping() {
	d.stopping = true
	_ = os.WriteFile(d.path(stoppingFile), nil, 0o600)
}
