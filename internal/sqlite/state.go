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

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

const (
	stateVersion  = 1
	stateSuffix   = "-holdfast"
	stateFile     = "state.json"
	stoppingFile  = "stopping" // tells the next process that the lock is worth waiting for
	inspectPrefix = "inspect-"
	orphanPrefix  = "orphan-"

	// Every release removes these with Litestream's local files, because of their prefix.
	overwrittenFile = "epoch-overwritten"
	sealFile        = "epoch-seal.json"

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

	// The rest describes a standby.
	Source       source           `json:"source,omitzero"`
	Database     string           `json:"database,omitempty"`
	Position     replica.Position `json:"position,omitzero"`
	Checksum     uint64           `json:"checksum,omitempty,string"`
	Updating     bool             `json:"updating,omitempty"` // the file may be torn
	SchemaOffset uint32           `json:"schema_offset,omitempty"`
}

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
	for _, name := range []string{"reserve", "reserve-inodes"} { // of earlier releases
		_ = os.RemoveAll(d.path(name))
	}
	d.place = string(fmt.Append(boot, st.Dev, st.Ino))
	d.identify()
	return atomicfile.SyncDir(filepath.Dir(db))
}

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

// StandbySource returns the bucket that the standby at path follows.
func StandbySource(path string) (bucket.Options, error) {
	path, err := resolvePath(path)
	if err != nil {
		return bucket.Options{}, err
	}
	s, err := readState(path)
	if err == nil && s.Role != roleStandby {
		err = notStandby(path)
	}
	return bucket.Options(s.Source), err
}

func notStandby(path string) error {
	return refuse("%s is not a standby: `holdfast sqlite follow` creates one, and `holdfast sqlite replicate` starts a primary", cmp.Or(rootOf(path), path))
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

// removeInspections deletes the copies of snapshots that a killed process left.
func (d *stateDir) removeInspections(epoch uint64) {
	entries, _ := os.ReadDir(d.path(replica.Dir(epoch)))
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), inspectPrefix) {
			_ = os.Remove(d.path(replica.Dir(epoch) + e.Name()))
		}
	}
}

// removeStaging deletes Litestream's local files.
func (d *stateDir) removeStaging() {
	entries, _ := os.ReadDir(d.handle.Name())
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), "epoch-") {
			_ = os.RemoveAll(d.path(e.Name()))
		}
	}
}

// stateSize returns the bytes in the state directories.
func (n *node) stateSize() (bytes int64) {
	dir := n.dir.path("")
	if n.directory != nil {
		dir = filepath.Dir(n.Path)
	}
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, _ error) error {
		if info != nil && info.Mode().IsRegular() {
			bytes += info.Size()
		}
		return nil
	})
	return bytes
}

// resolvePath follows symbolic links, as SQLite does when it names the WAL. For a directory it returns the catalog.
func resolvePath(path string) (string, error) {
	if path == "" || strings.Contains(path, "://") {
		return "", invalid("expected the path of a database file or a directory: check the order of the arguments")
	}
	directory := strings.HasSuffix(path, "/")
	path, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	dir, name := path, ""
	if !exists(path) {
		dir, name = filepath.Split(path)
	}
	if dir, err = filepath.EvalSymlinks(dir); err != nil {
		return "", invalid("%w: check the path, or create the directory", err)
	}
	path = filepath.Join(dir, name)
	if info, err := os.Stat(path); err == nil && info.IsDir() || err != nil && directory {
		path = filepath.Join(path, hiddenDir, catalogName)
	} else if err == nil && !info.Mode().IsRegular() {
		return "", invalid("%s is %w: name a file or a directory", path, dbfile.ErrNotDatabase)
	}
	if strings.ContainsAny(path, "?#%") {
		return "", invalid("Litestream cannot open %s: choose a path without ?, # and %%", path)
	}
	return path, nil
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// renameNew renames a file durably, and fails if the target exists.
func renameNew(from, to string) error {
	err := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS) {
		if err = os.Link(from, to); err == nil {
			err = os.Remove(from)
		}
	}
	if errors.Is(err, fs.ErrExist) {
		return refuse("cannot move %s: %s exists; move or remove it", from, to)
	} else if err != nil {
		return fmt.Errorf("rename %s to %s: %w", from, to, err)
	}
	return atomicfile.SyncDir(filepath.Dir(to))
}
