// Package branch manages writable copies of an archived database, each a
// PostgreSQL server of its own on this host. Only a scrubbed one listens beyond loopback.
package branch

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/filelock"
)

const (
	recordName = "branch.json"
	// A replacement alternates between two data directories, because tablespaces cannot be renamed.
	firstData, secondData = "data", "data2"
	firstPort             = 5500
	socketDir             = "/tmp"
)

// The formats of the record. A branch that uses nothing of the second is saved in the first.
const (
	plainFormat  = 1
	recordFormat = 2 // secondData, Listen, Logins and Unit
)

// Errors that callers tell apart with errors.Is.
var (
	ErrExists   = errors.New("already exists")
	ErrNotFound = errors.New("does not exist")
	ErrBusy     = errors.New("is being created, replaced or dropped")
)

// State is what a branch's server is doing.
type State string

const (
	Running    State = "running"
	Stopped    State = "stopped"
	Incomplete State = "incomplete" // being created, or its creation was killed
)

// Branch is one copy. Its JSON form is also its record on disk.
type Branch struct {
	Format  int       `json:"format"`
	Name    string    `json:"name"`
	Source  string    `json:"source"`
	Created time.Time `json:"created"`
	Port    int       `json:"port"`
	DSN     string    `json:"dsn,omitempty"` // for root and the server's user
	State   State     `json:"state"`
	restore.Result

	// These are set for a scrubbed branch.
	Logins       []Login `json:"logins,omitempty"`
	PasswordFile string  `json:"password_file,omitempty"`
	Listen       string  `json:"listen,omitempty"` // empty for 127.0.0.1
	Unit         string  `json:"unit,omitempty"`   // of systemd
}

// home returns the directory with the branch's record and data.
func (b *Branch) home() string { return filepath.Dir(b.Dir) }

// Store is a directory with one subdirectory per branch.
type Store string

var validName = regexp.MustCompile(`^[A-Za-z0-9][\w.-]{0,62}$`)

func (s Store) dir(name string) (string, error) {
	if !validName.MatchString(name) {
		return "", fmt.Errorf("%w: branch name %q: use up to 63 letters, digits, '.', '_' and '-'", restore.ErrInvalid, name)
	}
	return filepath.Abs(filepath.Join(string(s), name))
}

func (b *Branch) save() error {
	b.Format = recordFormat
	if filepath.Base(b.Dir) == firstData && b.Listen+b.Unit == "" && len(b.Logins) == 0 {
		b.Format = plainFormat
	}
	text, err := json.MarshalIndent(b, "", "  ")
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(b.home(), recordName), text, 0o644)
}

// Get returns the branch with this name.
func (s Store) Get(ctx context.Context, name string) (b Branch, err error) {
	dir, err := s.dir(name)
	if err != nil {
		return b, err
	}
	text, err := os.ReadFile(filepath.Join(dir, recordName))
	if errors.Is(err, fs.ErrNotExist) {
		return b, fmt.Errorf("branch %s %w in %s: see `holdfast branch list`", name, ErrNotFound, s)
	} else if err != nil {
		return b, err
	}
	if err := json.Unmarshal(text, &b); err != nil || b.Format < plainFormat || b.Format > recordFormat {
		return b, fmt.Errorf("%s/%s is damaged or from a newer version of holdfast", dir, recordName)
	}
	data := firstData
	if filepath.Base(b.Dir) == secondData {
		data = secondData
	}
	b.Name, b.Dir = name, filepath.Join(dir, data)
	if b.State == Running {
		b.State = Stopped
	}
	if b.State != Incomplete && b.isRunning(ctx) {
		b.State = Running
	}
	return b, nil
}

// List returns the branches in the order of their names.
func (s Store) List(ctx context.Context) ([]Branch, error) {
	entries, err := os.ReadDir(string(s))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	all := []Branch{}
	for _, e := range entries {
		if !e.IsDir() || !validName.MatchString(e.Name()) {
			continue
		}
		if b, err := s.Get(ctx, e.Name()); err == nil {
			all = append(all, b)
		} else if !errors.Is(err, ErrNotFound) {
			return nil, err
		}
	}
	return all, nil
}

// Start starts a stopped branch, as after a reboot.
func (s Store) Start(ctx context.Context, name string) (Branch, error) {
	b, err := s.Get(ctx, name)
	if err == nil && b.State == Incomplete {
		err = fmt.Errorf("branch %s is incomplete: drop it and create it again", name)
	} else if err == nil && b.State == Stopped {
		err = b.start(ctx)
	}
	return b, err
}

// Drop stops a branch and deletes its data.
func (s Store) Drop(ctx context.Context, name string) error {
	b, err := s.Get(ctx, name)
	if err != nil {
		return err
	}
	lock, err := lockBranch(b.home())
	if err != nil {
		return err
	}
	defer lock.Close()
	return b.remove(ctx)
}

// lockBranch keeps other commands from a branch's directory until the result is closed.
func lockBranch(dir string) (*os.File, error) {
	lock, err := filelock.TryDir(dir)
	if errors.Is(err, filelock.ErrLocked) {
		err = fmt.Errorf("branch %s %w: wait for that command, or interrupt it", filepath.Base(dir), ErrBusy)
	}
	return lock, err
}
