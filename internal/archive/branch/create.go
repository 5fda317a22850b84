package branch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
)

// Options describe a new branch.
type Options struct {
	Restore restore.Options // without Dir and tablespace locations
	Port    int             // 0 keeps that of the replaced branch, or picks a free one
	Replace bool            // take the place of an earlier branch, once this one is ready
	// Accept can keep a restore from replacing an earlier branch. It may be nil.
	Accept func(restore.Result) error

	KeepMappings bool // leave the user mappings, with which foreign tables reach other servers

	Scrub  map[string][]byte // the user's SQL, by database
	Listen string            // an IP address in place of 127.0.0.1; it needs Scrub
	// Program is the path of holdfast. With it, a scrubbed branch gets a systemd unit.
	Program string
}

// Create restores a branch, scrubs it and starts it. After an error, only an earlier branch is left,
// except that a first one stays stopped if the given port was taken during the restore.
func (s Store) Create(ctx context.Context, a *archive.Archive, name string, o Options) (Branch, error) {
	if o.Listen != "" && len(o.Scrub) == 0 {
		return Branch{}, fmt.Errorf("%w: --listen needs --scrub, because the copy has production's data and passwords", restore.ErrInvalid)
	}
	if o.KeepMappings && len(o.Scrub) > 0 {
		return Branch{}, fmt.Errorf("%w: a scrubbed branch cannot keep user mappings, because they hold production's passwords: create others in the script", restore.ErrInvalid)
	}
	home, err := s.makeHome(name, o.Replace)
	if err != nil {
		return Branch{}, err
	}
	lock, err := lockBranch(home)
	if err != nil {
		return Branch{}, err
	}
	defer lock.Close()
	old, err := s.Get(ctx, name)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return Branch{}, err
	}
	b := Branch{Name: name, Source: a.URL(), Created: time.Now().UTC(), Port: o.Port, Listen: o.Listen, State: Incomplete}
	b.Dir = filepath.Join(home, firstData)
	if err == nil && old.State != Incomplete {
		err = s.replace(ctx, a, &old, &b, o)
	} else {
		err = s.createFirst(ctx, a, &b, o)
	}
	if err != nil {
		return Branch{}, err
	}
	return b, nil
}

// makeHome creates the directory of a branch.
func (s Store) makeHome(name string, mayExist bool) (string, error) {
	home, err := s.dir(name)
	if err != nil {
		return "", err
	}
	if _, err := os.Stat(string(s)); err != nil {
		// Whatever the umask, PostgreSQL's user must get through.
		if err := os.MkdirAll(string(s), 0o755); err != nil {
			return "", err
		}
		if err := os.Chmod(string(s), 0o755); err != nil {
			return "", err
		}
	}
	switch err := os.Mkdir(home, 0o755); {
	case errors.Is(err, fs.ErrExist) && mayExist:
		if _, err := os.Stat(filepath.Join(home, recordName)); err != nil && !isEmpty(home) {
			return "", fmt.Errorf("%s %w, and is no branch: choose another name", home, ErrExists)
		}
		return home, nil
	case errors.Is(err, fs.ErrExist):
		return "", fmt.Errorf("branch %s %w: choose another name, add --replace, or run `holdfast branch drop %[1]s`", name, ErrExists)
	case err != nil:
		return "", err
	}
	return home, os.Chmod(home, 0o755)
}

func isEmpty(dir string) bool {
	entries, err := os.ReadDir(dir)
	return err == nil && len(entries) == 0
}

func (s Store) createFirst(ctx context.Context, a *archive.Archive, b *Branch, o Options) error {
	err := b.removeData(firstData) // of a creation that was killed
	if err == nil {
		err = s.reservePort(ctx, b)
	}
	if err == nil {
		err = b.populate(ctx, a, o)
	}
	if err == nil {
		err = b.publish(ctx, o.Program)
	}
	if err == nil {
		err = s.startNew(context.WithoutCancel(ctx), b, o.Port == 0) // an interrupted pg_ctl would leave the server behind
		err = cmp.Or(ctx.Err(), err)
	}
	if errors.Is(err, errPortTaken) {
		return fmt.Errorf("branch %s is restored, but %w: free port %d, then run `%s`",
			b.Name, err, b.Port, shellword.Join("holdfast", "branch", "start", b.Name, "--dir", filepath.Dir(b.home())))
	} else if err != nil {
		return errors.Join(err, b.remove(context.WithoutCancel(ctx)))
	}
	return nil
}

// replace builds b in the data directory that old does not use. The record names old until b is
// ready, so no interruption can start a copy whose scrub has not finished.
func (s Store) replace(ctx context.Context, a *archive.Archive, old, b *Branch, o Options) error {
	if len(old.Logins) > 0 && len(o.Scrub) == 0 {
		return fmt.Errorf("%w: branch %s is scrubbed, so its replacement needs --scrub too", restore.ErrInvalid, b.Name)
	}
	if old.Dir == b.Dir {
		b.Dir = filepath.Join(b.home(), secondData)
	}
	b.Port, b.Listen, b.Unit = cmp.Or(b.Port, old.Port), cmp.Or(b.Listen, old.Listen), old.Unit
	if err := b.checkAddress(ctx, old); err != nil {
		return err
	}
	discard := func(cause error) error {
		return errors.Join(fmt.Errorf("%w\nThe earlier branch %s is unchanged", cause, b.Name), b.removeData(filepath.Base(b.Dir)))
	}
	err := b.removeData(filepath.Base(b.Dir)) // of a replacement that was killed
	if err == nil {
		err = b.populate(ctx, a, o)
	}
	if err == nil && o.Accept != nil {
		err = o.Accept(b.Result)
	}
	if err = cmp.Or(err, ctx.Err()); err != nil {
		return discard(err)
	}
	ctx = context.WithoutCancel(ctx) // one of the two must end up running
	if err := old.stop(ctx, "fast"); err != nil {
		return discard(err)
	}
	err = b.publish(ctx, o.Program)
	if err == nil {
		err = b.launch(ctx)
	}
	if err != nil {
		return discard(errors.Join(err, old.takeBack(ctx, b)))
	}
	return b.removeData(filepath.Base(old.Dir))
}

// takeBack runs b again after its successor has failed to start.
func (b *Branch) takeBack(ctx context.Context, successor *Branch) error {
	if err := successor.stop(ctx, "immediate"); err != nil {
		return err
	}
	b.State, b.Unit = Stopped, successor.Unit
	if err := b.save(); err != nil {
		return err
	}
	return b.launch(ctx)
}

// checkAddress finds a wrong --listen or --port before the restore.
func (b *Branch) checkAddress(ctx context.Context, old *Branch) error {
	port := b.Port
	if port == old.Port {
		port = 0
	}
	if err := tryListen(ctx, b.host(), port); err != nil {
		return fmt.Errorf("%w: %w: choose another address", restore.ErrInvalid, err)
	}
	return nil
}

// publish makes a populated branch the one that starts.
func (b *Branch) publish(ctx context.Context, program string) error {
	b.State = Stopped
	wantsUnit := program != "" && len(b.Logins) > 0
	if wantsUnit {
		b.Unit = b.unitName()
	}
	if err := b.save(); err != nil || !wantsUnit {
		return err
	}
	return b.installUnit(ctx, program)
}

// removeData removes a data directory in the branch's home, with its tablespaces.
func (b *Branch) removeData(name string) error {
	entries, err := os.ReadDir(b.home())
	for _, e := range entries {
		if e.Name() == name || strings.HasPrefix(e.Name(), name+"-") {
			err = errors.Join(err, os.RemoveAll(filepath.Join(b.home(), e.Name())))
		}
	}
	return err
}
