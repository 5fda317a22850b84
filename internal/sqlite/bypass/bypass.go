// Package bypass finds out whether a commit that has not waited at the gate was the application's or another program's.
//
// The kernel does not say who has written to a file, so it collects evidence of two kinds. Neither
// relies on the way in which a program writes:
//
//   - Nobody else could have: only the application has the WAL open, and no program has closed it since.
//   - The application had the write lock just before several such commits appeared.
package bypass

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// searchPause is the least time between two searches of /proc.
	searchPause = 2 * time.Second
	// closeDelay is longer than the kernel takes to report a close after the descriptor has left /proc.
	closeDelay = 50 * time.Millisecond
	// watchPeriod is the time between two looks for new databases.
	watchPeriod = time.Second
)

// Commit is a program's commit that other connections could see before the standby had it.
type Commit struct {
	DB    *dbfile.DB
	From  dbfile.WALPosition
	After time.Time // it was not visible before this
}

// Finding says that commits of the application do not wait.
type Finding struct {
	PID    int
	Path   string
	Unsure bool // the evidence counts only until a commit of the application has passed the gate
	name   string
}

func (f *Finding) Error() string {
	return fmt.Sprintf("process %d (%s) of the application has committed to %s without waiting, because its SQLite does not write in a way that the gate can hold: "+
		"use a standard build of SQLite 3.42 or later, or one with -DUSE_PREAD, and restart the application", f.PID, f.name, f.Path)
}

// Detector watches one run of the application.
type Detector struct {
	IsApplication func(pid int) bool
	Commits       <-chan Commit
	Databases     func() []*dbfile.DB
	// Proven reports whether a commit of this application has waited at the gate.
	Proven func() bool

	closes   *closeWatch
	searched time.Time
	locks    lockWatch
}

// Run calls found with each Finding, until found returns false or ctx ends. It fails if the host cannot watch files.
func (d *Detector) Run(ctx context.Context, found func(*Finding) (goOn bool)) (err error) {
	if d.closes, err = newCloseWatch(); err != nil {
		return err
	}
	defer d.closes.end()
	d.closes.cover(d.Databases())
	var unexplained *Commit // the last one since the last search
	for watch := time.Tick(watchPeriod); ctx.Err() == nil; {
		var finding *Finding
		if c, ok := d.next(ctx, watch); ok {
			unexplained, finding = &c, d.judgeLock(c)
		}
		if finding == nil && unexplained != nil && time.Since(d.searched) > searchPause {
			finding = d.search(ctx, *unexplained)
			unexplained, d.searched = nil, time.Now()
		}
		if finding != nil && !found(finding) {
			break
		}
	}
	return nil
}

// next returns the next Commit, or false after at most watchPeriod. It watches the write lock meanwhile, if that is due.
func (d *Detector) next(ctx context.Context, watch <-chan time.Time) (Commit, bool) {
	for d.locks.isOn(time.Now()) && len(d.Commits) == 0 && ctx.Err() == nil && time.Since(d.closes.covered) < watchPeriod {
		d.locks.sample(d.IsApplication)
		_ = unix.Nanosleep(&unix.Timespec{Nsec: 1}, nil) // the kernel rounds it up to about 50 µs
	}
	select {
	case c := <-d.Commits:
		return c, true
	case <-watch:
		d.closes.cover(d.Databases())
	case <-ctx.Done():
	}
	return Commit{}, false
}

func (d *Detector) judgeLock(c Commit) *Finding {
	pid, sure := d.locks.judge(c, time.Now())
	if pid == 0 || !sure && d.Proven() {
		return nil
	}
	return newFinding(pid, c.DB.Path(), !sure)
}

// search looks at who has the WAL open.
func (d *Detector) search(ctx context.Context, c Commit) *Finding {
	path := c.DB.Path()
	sure := seesEveryProcess()
	if !sure && d.Proven() || d.closes.mayHaveClosed(c.DB, c.After) {
		return nil
	}
	users := c.DB.IndexLockers() // which the kernel shows for other users too
	for _, o := range dbfile.WriteOpeners(path + "-wal") {
		users = append(users, o.PID)
	}
	users = slices.DeleteFunc(users, isOwn)
	if len(users) == 0 || slices.ContainsFunc(users, func(pid int) bool { return !d.IsApplication(pid) }) {
		return nil
	}
	if !wait.Sleep(ctx, closeDelay) || d.closes.mayHaveClosed(c.DB, c.After) {
		return nil
	}
	return newFinding(users[len(users)-1], path, !sure)
}

func newFinding(pid int, path string, unsure bool) *Finding {
	f := &Finding{PID: pid, Path: path, Unsure: unsure, name: "ended"}
	if p, err := procfs.NewProc(pid); err == nil {
		if name, err := p.Comm(); err == nil {
			f.name = name
		}
	}
	return f
}

// seesEveryProcess reports whether this is root outside any container.
func seesEveryProcess() bool {
	const initialNamespace = "pid:[4026531836]" // PID_NS_INIT_INO
	namespace, _ := os.Readlink("/proc/self/ns/pid")
	return os.Geteuid() == 0 && namespace == initialNamespace
}

// isOwn reports whether a process is holdfast or its Litestream.
func isOwn(pid int) bool {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return false
	}
	stat, _ := p.Stat() // a process that has ended has no parent
	program, _ := p.Executable()
	self, _ := os.Readlink("/proc/self/exe")
	return pid == os.Getpid() || stat.PPID == os.Getpid() && program == self
}
