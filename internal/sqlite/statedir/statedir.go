// Package statedir is the locked directory beside a database: its saved state, Litestream's local files and the sockets.
package statedir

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
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/filelock"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

const (
	stateVersion  = 1
	stateFile     = "state.json"
	stoppingFile  = "stopping" // tells the next process that the lock is worth waiting for
	inspectPrefix = "inspect-"

	CommitLogDir    = "commits"
	SealReadersFile = "seal-readers.json"

	// Every release removes these with Litestream's local files, because of their prefix.
	OverwrittenFile = "epoch-overwritten"
	StampFile       = "epoch-seal.json"
	EndFile         = "epoch-end.json"
)

// State is the content of DB-holdfast/state.json.
type State struct {
	Version int    `json:"version"`
	Node    string `json:"node"`
	Role    string `json:"role"`

	// Closing is an epoch of a primary for which a last heartbeat may still be on its way.
	Closing uint64 `json:"closing,omitempty"`

	// SealAtStart says that another host may replace this primary while it is down.
	SealAtStart bool `json:"seal_at_start,omitempty"`

	Lone Solitude `json:"lone,omitzero"`

	// The rest describes a standby.
	Source       Source           `json:"source,omitzero"`
	Database     string           `json:"database,omitempty"`
	Position     replica.Position `json:"position,omitzero"`
	Checksum     uint64           `json:"checksum,omitempty,string"`
	Updating     bool             `json:"updating,omitempty"` // the file may be torn; without a Checksum, it is discarded
	SchemaOffset uint32           `json:"schema_offset,omitempty"`
	Replayed     bool             `json:"replayed,omitempty"` // it is not torn, but has the commits of a log beyond its position
}

// Solitude records that the bucket has shown no other host, and what it had of this one. It lets a primary run without the bucket.
type Solitude struct {
	URL        string `json:"url"`
	Database   string `json:"database"`
	Epoch      uint64 `json:"epoch"`
	Revision   int64  `json:"revision"`              // as in a heartbeat
	Checkpoint int64  `json:"checkpointed_revision"` // likewise
}

// Discarded reports whether a standby's file waits to be overwritten.
func (s State) Discarded() bool {
	return s.Role == replica.RoleStandby && s.Updating && s.Checksum == 0
}

// Source is the stored form of bucket.Options.
type Source struct {
	URL             string `json:"url"`
	Endpoint        string `json:"endpoint,omitempty"`
	Region          string `json:"region,omitempty"`
	PathStyle       *bool  `json:"path_style,omitempty"`
	CAFile          string `json:"ca_file,omitempty"`
	CredentialsFile string `json:"credentials_file,omitempty"`
	Profile         string `json:"profile,omitempty"`
}

// Dir is the locked directory beside the database.
type Dir struct {
	State
	Handle   *os.File // holds the lock
	write    func(state []byte) error
	Owner    replica.Owner
	place    string // the boot and the directory
	Stopping bool
	reserved []*os.File
}

var (
	ErrManaged = errors.New("another holdfast process manages")
	ErrDamaged = errors.New("damaged")
)

// NewVirtual is a state directory without files, as in the simulator. write stores its state.
func NewVirtual(owner replica.Owner, s State, write func([]byte) error) (*Dir, error) {
	nowhere, err := os.Open(os.DevNull)
	return &Dir{State: s, Handle: nowhere, Owner: owner, write: write}, err
}

// Lock creates and locks the state directory of db, and reads its state.
func Lock(db string) (*Dir, error) {
	if err := os.Mkdir(db+layout.StateSuffix, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	handle, err := os.Open(db + layout.StateSuffix)
	if err != nil {
		return nil, err
	}
	d := &Dir{Handle: handle}
	d.write = func(state []byte) error { return atomicfile.Write(d.Path(stateFile), state, 0o600) }
	if err := d.load(db); err != nil {
		_ = handle.Close()
		return nil, err
	}
	return d, nil
}

func (d *Dir) load(db string) (err error) {
	// The guards of a killed process hold the lock until they have killed its children.
	for deadline := time.Now().Add(time.Second); ; time.Sleep(20 * time.Millisecond) {
		if err = filelock.Try(d.Handle); !errors.Is(err, filelock.ErrLocked) {
			break
		}
		if time.Now().After(deadline) {
			return errkind.Refuse("%w %s: stop it first", ErrManaged, cmp.Or(layout.RootOf(db), db))
		}
	}
	var st unix.Stat_t
	boot, bootErr := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err := errors.Join(err, bootErr, unix.Fstat(int(d.Handle.Fd()), &st)); err != nil {
		return fmt.Errorf("lock %s: %w", d.Handle.Name(), err)
	}
	if os.Geteuid() == 0 && st.Uid != 0 && !isContainersCommand() { // root's files would lock the service out
		return errkind.Invalid("%s belongs to user %d: run as that user, with `sudo -u '#%[2]d'`", d.Handle.Name(), st.Uid)
	}
	if d.State, err = Read(db); err != nil {
		return err
	}
	_ = os.Remove(d.Path(stoppingFile))
	d.removeObsolete()
	d.place = string(fmt.Append(boot, st.Dev, st.Ino))
	d.identify()
	return atomicfile.SyncDir(filepath.Dir(db))
}

// isContainersCommand reports whether this process is the service itself, whose application may have given the whole volume to its user.
func isContainersCommand() bool {
	parent, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", os.Getppid())) // the first process has none
	return os.Getpid() == 1 || slices.Contains([]string{"docker-init", "tini", "dumb-init", "catatonit", "podman-init"}, strings.TrimSpace(string(parent)))
}

// removeObsolete deletes what only earlier releases use.
func (d *Dir) removeObsolete() {
	entries, _ := os.ReadDir(d.Handle.Name())
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), "reserve") || strings.HasPrefix(e.Name(), "orphan-") {
			_ = os.RemoveAll(d.Path(e.Name()))
		}
	}
}

// Forget durably removes the saved state.
func (d *Dir) Forget() error {
	if err := d.Remove(stateFile); err != nil {
		return err
	}
	d.State = State{Node: d.Node}
	return nil
}

// Remove durably deletes a file of the state directory, if it exists.
func (d *Dir) Remove(name string) error {
	if err := os.Remove(d.Path(name)); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return d.Handle.Sync()
}

// Destroy deletes the directory of a database that no longer exists, and releases the lock.
func (d *Dir) Destroy() error {
	d.Close()
	return os.RemoveAll(d.Handle.Name())
}

// RemoveDir deletes the damaged state directory of db.
func RemoveDir(db string) error { return os.RemoveAll(db + layout.StateSuffix) }

// RemoveState deletes the damaged state file of db.
func RemoveState(db string) error { return os.Remove(filepath.Join(db+layout.StateSuffix, stateFile)) }

// IsStopping reports whether the process that manages db is about to end.
func IsStopping(db string) bool {
	return fileops.MayExist(filepath.Join(db+layout.StateSuffix, stoppingFile))
}

func (d *Dir) identify() {
	host, _ := os.Hostname()
	instance := sha256.Sum256([]byte(d.place + d.Node))
	d.Owner = replica.Owner{Host: host, Node: d.Node, Instance: fmt.Sprintf("%x", instance[:12])}
}

// Inherit continues with the state that this process had before it took the lock again.
func (d *Dir) Inherit(old State) error {
	if old.Role == "" {
		return nil
	}
	d.Node = old.Node
	d.identify()
	return d.Save(old)
}

// ErrLost means that the state directory no longer is the one that was locked.
var ErrLost = errors.New("was deleted or replaced while in use")

// InPlace reports whether the path still names the locked directory.
func (d *Dir) InPlace() bool {
	locked, err := d.Handle.Stat()
	current, pathErr := os.Stat(d.Handle.Name())
	return err == nil && pathErr == nil && os.SameFile(locked, current)
}

// Free returns the bytes that are free on the disk, or a huge number if it does not say.
func (d *Dir) Free() int64 {
	var disk unix.Statfs_t
	if unix.Statfs(d.Path(""), &disk) != nil || disk.Blocks == 0 {
		return 1 << 62
	}
	return int64(disk.Bavail * uint64(disk.Bsize))
}

func Read(db string) (s State, err error) {
	path := filepath.Join(db+layout.StateSuffix, stateFile)
	data, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return State{Node: rand.Text()}, nil
	case err != nil:
		return s, err
	}
	err = json.Unmarshal(data, &s)
	if s.Version > stateVersion {
		return s, errkind.Invalid("%s has format version %d: upgrade holdfast", path, s.Version)
	}
	if err != nil || s.Node == "" || s.Role != replica.RolePrimary && s.Role != replica.RoleStandby {
		return s, errkind.Invalid("%s is %w: remove it and start again", path, ErrDamaged)
	}
	return s, nil
}

func (d *Dir) Save(s State) error {
	s.Version, s.Node = stateVersion, d.Node
	data, err := json.Marshal(s)
	if err != nil {
		return err
	}
	if err := d.write(append(data, '\n')); err != nil {
		return err
	}
	d.State = s
	return nil
}

func (d *Dir) Path(name string) string { return filepath.Join(d.Handle.Name(), name) }

// Close releases the lock, and removes the directory if nothing was saved in it.
func (d *Dir) Close() {
	_ = os.Remove(d.Path(stoppingFile))
	_ = os.Remove(d.Handle.Name())
	_ = d.Handle.Close()
}

// TempFile returns a file without a name, which no backup of the application's directory meets.
func (d *Dir) TempFile() (*os.File, error) {
	f, err := os.OpenFile(d.Path(""), unix.O_TMPFILE|os.O_RDWR, 0o600)
	if !errors.Is(err, unix.EOPNOTSUPP) {
		return f, err
	}
	if f, err = os.CreateTemp(d.Path(""), "temp"); err == nil {
		_ = os.Remove(f.Name())
	}
	return f, err
}

func (d *Dir) MarkStopping() {
	d.Stopping = true
	_ = os.WriteFile(d.Path(stoppingFile), nil, 0o600)
}
