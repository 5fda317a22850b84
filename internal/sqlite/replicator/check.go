package replicator

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// CheckPeriod is the time between two calls of Check.
const CheckPeriod = 300 * time.Millisecond

// localChecks is the one audit of the disk. It looks at each sleeping database in turn, and so finds
// what causes no event: a transaction that writes nothing, a lost permission, or a directory that was moved.
type localChecks struct {
	probe      host.DiskProbe
	lost       atomic.Pointer[time.Time] // since when a database has been; nil if none is
	sealReader atomic.Pointer[string]    // a process that connected while a file was sealed; nil or empty if there is none

	// Only the probe's test uses these.
	rotation  routine.Rotation[*member]
	faulty    []*member // at the last call
	nextLocks time.Time
}

// FaultOf classifies the result of Check.
func FaultOf(err error) failover.Fault {
	switch {
	case err == nil:
		return failover.Fit
	case errors.Is(err, dbfile.ErrReplaced), errors.Is(err, statedir.ErrLost):
		return failover.FileLost
	}
	return failover.CannotCommit
}

func worst(faults ...error) error {
	return slices.MaxFunc(faults, func(a, b error) int { return cmp.Compare(FaultOf(a), FaultOf(b)) })
}

// Check returns what keeps the primary from committing. A read that hangs is a fault too.
func (s *Set) Check() error { return s.checks.probe.Result(s.check, 0, CheckPeriod) }

// ExpireCheck makes the Check that is under way overdue, for a test.
func (s *Set) ExpireCheck() { s.checks.probe.Expire() }

func (s *Set) check() error {
	s.watcher.catchUp()
	root, path := s.root.stream.Load(), s.Host.Path
	s.root.checkOverwritten()
	root.sample()
	var lost error
	root.update(func() {
		if errors.Is(root.local.walErr, dbfile.ErrReplaced) {
			lost = root.local.walErr
		}
	})
	lacksCatalog := s.directory != nil && (lost != nil || !fileops.MayExist(path))
	if lacksCatalog && s.directory.inPlace() == nil { // the bucket has it, and the databases are intact
		lost = fmt.Errorf("%s %w", path, statedir.ErrLost)
	}
	s.checkLocks()
	fault := worst(lost, s.Host.Disk.Writable(), layout.MayWrite(path), s.directory.inPlace(), s.checkMembers())
	if FaultOf(fault) == failover.FileLost {
		s.checks.lost.CompareAndSwap(nil, new(time.Now()))
	} else {
		s.checks.lost.Store(nil)
	}
	return fault
}

// checkMembers returns the worst fault of those that are awake or had one, and of the next few others.
func (s *Set) checkMembers() (fault error) {
	const inTurnShare = 100
	c, all := &s.checks, s.directory.list()
	inTurn, before := c.rotation.Next(all, 1+len(all)/inTurnShare), c.faulty
	c.faulty = nil
	for _, m := range all {
		r := m.replicator
		each := r.stream.Load()
		isAsleep := each.isAsleep()
		if isAsleep && !slices.Contains(inTurn, m) && !slices.Contains(before, m) {
			continue
		}
		if isAsleep {
			r.checkOverwritten()
			each.sample()
		}
		err := layout.MayWrite(r.file.Path)
		if !r.file.Dir.InPlace() && s.directory.named(r.name) == m {
			err = fmt.Errorf("%s %w", r.file.Dir.Path(""), statedir.ErrLost)
		}
		if err != nil {
			c.faulty, fault = append(c.faulty, m), worst(fault, err)
		}
	}
	return fault
}

// checkLocks finds the programs that cannot write: those that want the exclusive lock, and those that have read the seal.
// The kernel's table of locks grows with the databases, so it is read less often for many.
func (s *Set) checkLocks() {
	c, now := &s.checks, time.Now()
	if now.Before(c.nextLocks) {
		return
	}
	all := s.application()
	c.nextLocks = now.Add(min(2*time.Second+time.Duration(len(all))*100*time.Millisecond, exclusiveMemory/2))
	if s.Host.Exec == "" {
		c.sealReader.Store(new(s.Host.SealReader()))
	}
	table := dbfile.ReadLockTable()
	for _, r := range all {
		pid, each := r.db.ExclusiveLocker(table), r.stream.Load()
		if pid != 0 && child.HasThreadIn(pid, child.WaitsForHost, child.Stopped) {
			pid = 0 // any connection has those locks for an instant, which a frozen disk or a pause prolongs
		}
		each.update(func() { each.local.usage.observeLocker(pid, now) })
	}
}

func (c *localChecks) amend(alarms *health.Alarms) {
	if reader := c.sealReader.Load(); reader != nil && *reader != "" {
		alarms.Raise(alarm.SQLiteUnwritable, fmt.Errorf("%s connected while the file was sealed, so it cannot write, and no other program has written since: restart that process", *reader))
	}
}

// InPlace fails if a database or the state directory was moved or replaced.
func (s *Set) InPlace() error {
	err := s.root.inPlace()
	if err == nil {
		err = s.directory.inPlace()
	}
	if FaultOf(err) == failover.FileLost { // the application may have ended before the next Check
		s.checks.lost.CompareAndSwap(nil, new(time.Now()))
	}
	return err
}
