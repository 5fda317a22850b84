// Package branch manages writable copies of an archived database, each a
// PostgreSQL server of its own on a loopback port of this host.
package branch

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/filelock"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
)

const (
	recordName   = "branch.json"
	recordFormat = 1
	firstPort    = 5500
	socketDir    = "/tmp"
)

// Errors that callers tell apart with errors.Is.
var (
	ErrExists   = errors.New("already exists")
	ErrNotFound = errors.New("does not exist")
	ErrBusy     = errors.New("is being created or dropped")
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
}

// Store is a directory with one subdirectory per branch.
type Store string

var validName = regexp.MustCompile(`^[A-Za-z0-9][\w.-]{0,62}$`)

func (s Store) dir(name string) (string, error) {
	if !validName.MatchString(name) {
		return "", fmt.Errorf("%w: branch name %q: use up to 63 letters, digits, '.', '_' and '-'", restore.ErrInvalid, name)
	}
	return filepath.Abs(filepath.Join(string(s), name))
}

// Create restores a branch and starts it. Port 0 picks a free port. It ignores
// o.Dir and tablespace locations. After an error nothing is left, except that a branch
// stays stopped if the given port was taken during the restore.
func (s Store) Create(ctx context.Context, a *archive.Archive, name string, port int, o restore.Options) (b Branch, err error) {
	dir, err := s.dir(name)
	if err != nil {
		return b, err
	}
	if _, err := os.Stat(string(s)); err != nil {
		// Whatever the umask, PostgreSQL's user must get through.
		if err := os.MkdirAll(string(s), 0o755); err != nil {
			return b, err
		}
		if err := os.Chmod(string(s), 0o755); err != nil {
			return b, err
		}
	}
	if err := os.Mkdir(dir, 0o755); errors.Is(err, fs.ErrExist) {
		return b, fmt.Errorf("branch %s %w: choose another name, or run `holdfast branch drop %[1]s`", name, ErrExists)
	} else if err != nil {
		return b, err
	}
	lock, err := lockBranch(dir)
	if err != nil {
		return b, errors.Join(err, os.Remove(dir))
	}
	defer lock.Close()
	b = Branch{Format: recordFormat, Name: name, Source: a.URL(), Created: time.Now().UTC(), Port: port, State: Incomplete}
	b.Dir = filepath.Join(dir, "data")
	err = os.Chmod(dir, 0o755)
	if err == nil {
		err = s.reservePort(ctx, &b)
	}
	if err == nil {
		err = b.populate(ctx, a, o)
	}
	if err == nil {
		err = s.startNew(context.WithoutCancel(ctx), &b, port == 0) // an interrupted pg_ctl would leave the server behind
		err = cmp.Or(ctx.Err(), err)
	}
	if errors.Is(err, errPortTaken) {
		return Branch{}, fmt.Errorf("branch %s is restored, but %w: free port %d, then run `%s`",
			name, err, b.Port, shellword.Join("holdfast", "branch", "start", name, "--dir", filepath.Dir(dir)))
	} else if err != nil {
		return Branch{}, errors.Join(err, b.remove(context.WithoutCancel(ctx)))
	}
	return b, nil
}

var errPortTaken = errors.New("another program has taken its port")

// startNew starts a restored branch. Only the branches of this store know that its port is reserved.
func (s Store) startNew(ctx context.Context, b *Branch, anyPort bool) error {
	for {
		if isFree(ctx, b.Port) {
			if err := b.start(ctx); err == nil || isFree(ctx, b.Port) || b.isRunning(ctx) {
				return err
			}
		}
		if !anyPort {
			return errPortTaken
		}
		b.Port = 0
		if err := s.reservePort(ctx, b); err != nil {
			return err
		}
		if err := b.applyPort(); err != nil {
			return err
		}
	}
}

func isFree(ctx context.Context, port int) bool {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", fmt.Sprint("127.0.0.1:", port))
	return err == nil && l.Close() == nil
}

// reservePort saves the branch's record with a free port, under a lock on the store.
func (s Store) reservePort(ctx context.Context, b *Branch) error {
	lock, err := os.Open(string(s))
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := filelock.Wait(lock); err != nil {
		return err
	}
	others, err := s.List(ctx)
	if err != nil {
		return err
	}
	for port := cmp.Or(b.Port, firstPort); port <= cmp.Or(b.Port, math.MaxUint16); port++ {
		if slices.ContainsFunc(others, func(o Branch) bool { return o.Port == port }) {
			continue
		}
		if isFree(ctx, port) {
			b.Port = port
			return b.save()
		}
	}
	return fmt.Errorf("%w: port %d is not available: choose another, or omit --port", restore.ErrInvalid, b.Port)
}

func (b *Branch) save() error {
	text, err := json.MarshalIndent(b, "", "  ")
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(filepath.Dir(b.Dir), recordName), text, 0o644)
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
	if err := json.Unmarshal(text, &b); err != nil || b.Format != recordFormat {
		return b, fmt.Errorf("%s/%s is damaged or from a newer version of holdfast", dir, recordName)
	}
	b.Name, b.Dir = name, filepath.Join(dir, "data")
	if b.isRunning(ctx) {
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
	lock, err := lockBranch(filepath.Dir(b.Dir))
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
