package filetree

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// reviewPeriod is the time between two looks at the changes that nothing waits for.
	reviewPeriod = 250 * time.Millisecond
	// logPeriod is the time between two uploads of a log, while no other file changes.
	logPeriod = 30 * time.Second
	// maxCopied is the size up to which an open file is read into memory, so that it need not hold still for its transfer.
	maxCopied = 64 << 20
)

// target is where a sink's changes go: the bucket or the standby's log.
type target interface {
	// counted returns the version of a path that counts there, or nil. The caller holds Tracker.mu.
	counted(name string) *Version
	// transfer sends the contents of a file. base is what the target has of that path.
	transfer(ctx context.Context, it *item, from io.ReaderAt, base *Version) error
	// count makes versions count together. The caller holds Tracker.mu.
	count(ready []*item)
	// tell follows count, without the lock.
	tell(ready []*item) error
}

// pace is the timing of a sink.
type pace struct {
	spacing   time.Duration // between two cuts, unless a caller waits
	patience  time.Duration // of a cut for its files
	open, log time.Duration // from a write until a cut, if nothing else changes; a log of 0 counts like any closed file
}

// sink takes cuts, transfers their contents, and has them count in order. Tracker.mu guards its fields.
type sink struct {
	tracker *Tracker
	target  target
	pace    pace
	wake    routine.Signal

	dirty     map[string]*change
	backlog   []string // paths that are taken a few at a time, and that nothing but a flush waits for
	queue     queue
	telling   []*item            // they have left the queue, and tell has not returned
	under     map[string][]*item // the queue by name
	running   map[bool]int       // transfers, by whether they are small
	failures  map[string]int     // of transfers in a row, because the file has changed
	memory    atomic.Int64       // in the items' data
	pinned    atomic.Int64       // their open files
	lastCut   time.Time
	isHurried bool

	// These are numbers of events. noticed is the last that a commit waits for, and cutThrough the last that a cut has seen.
	// Up to concluded, each change counts or is overdue.
	noticed, cutThrough, concluded uint64
	progress                       chan struct{} // is closed and replaced after each step
}

// change is a path that has had events since its last cut.
type change struct {
	first, last uint64
	since, at   time.Time
	isWritten   bool // its contents may differ although its size and its time do not
	isAwaited   bool // by a flush
	isForced    bool // it is copied as it is
	isBacklog   bool
	isAnnounced bool
}

func newSink(t *Tracker, to target, p pace) *sink {
	return &sink{
		tracker: t, target: to, pace: p, wake: routine.NewSignal(), dirty: map[string]*change{}, under: map[string][]*item{},
		running: map[bool]int{}, failures: map[string]int{}, progress: make(chan struct{}),
	}
}

// note records the tracker's last event for a path.
func (s *sink) note(name string, e event) *change {
	c, now := s.dirty[name], time.Now()
	if c == nil {
		c = &change{first: s.tracker.events, since: now}
		s.dirty[name] = c
		s.wake.Send()
	}
	c.last, c.at, c.isWritten, c.isBacklog = s.tracker.events, now, c.isWritten || e == written || e == placed, false
	isLazy := e == closed && s.pace.log > 0 && s.target.counted(name).isLog()
	if e != written && e != reviewed && !isLazy {
		s.noticed = s.tracker.events
		s.wake.Send()
	}
	return c
}

// hurry has the next cut taken at once.
func (s *sink) hurry() {
	s.isHurried = true
	s.wake.Send()
}

// run returns when ctx ends, or the target fails.
func (s *sink) run(ctx context.Context) error {
	t := s.tracker
	ctx, cancel := context.WithCancel(ctx)
	var jobs sync.WaitGroup
	defer func() {
		cancel()
		jobs.Wait()
		for _, it := range s.queue {
			s.free(it)
		}
	}()
	for pause := time.Duration(0); s.wake.Await(ctx, pause); {
		var isDue bool
		t.update(func() { isDue = s.isCutDue() })
		if isDue {
			s.takeCut()
		}
		began := time.Now()
		var concluded uint64
		t.update(func() { concluded, pause = s.step(ctx, &jobs) })
		took := time.Since(began)
		if err := s.target.tell(s.telling); err != nil {
			return err
		}
		t.update(func() {
			s.concluded, s.telling = concluded, nil
			close(s.progress)
			s.progress = make(chan struct{})
		})
		if took > time.Millisecond { // a long queue must leave the lock to the commits
			wait.Sleep(ctx, min(2*took, reviewPeriod))
		}
	}
	return nil
}

// isCutDue also takes the next paths from the backlog.
func (s *sink) isCutDue() bool {
	t, now := s.tracker, time.Now()
	isHurried, tookBacklog := s.isHurried, s.takeBacklog()
	s.isHurried = false
	switch {
	case isHurried && (len(s.dirty) > 0 || s.noticed > s.cutThrough), tookBacklog:
		return true
	case now.Sub(s.lastCut) < s.pace.spacing:
		return false
	case s.noticed > s.cutThrough:
		return true
	}
	for name, c := range s.dirty {
		open, last := t.reviewOpen(name, now), s.latest(name)
		rest := s.pace.open
		if under := s.under[name]; len(under) > 0 && under[len(under)-1].state == unread {
			if open.isUnfinished() || open != nil && !isRested(last, last.size()) {
				continue
			}
			rest = reviewPeriod
		} else if open.isUnfinished() {
			rest = min(rest, time.Second)
		} else if last.isLog() {
			rest = max(rest, s.pace.log)
		}
		if now.Sub(c.since) >= rest {
			return true
		}
	}
	return false
}

func (s *sink) takeBacklog() bool {
	const batch = 8 * parallel
	if len(s.backlog) == 0 || len(s.queue) >= batch {
		return false
	}
	n := min(len(s.backlog), batch)
	for _, name := range s.backlog[:n] {
		if s.dirty[name] == nil {
			s.tracker.events++
			c := s.note(name, reviewed)
			c.isBacklog, c.isWritten, c.first = true, true, 0
		}
	}
	s.backlog = s.backlog[n:]
	return true
}

// latest returns the last version of a path whose contents have arrived, or nil.
func (s *sink) latest(name string) *Version {
	for _, it := range slices.Backward(s.under[name]) {
		if it.state == arrived && it.Kind != "" {
			return it.Version
		}
	}
	return s.target.counted(name)
}

// newest returns the last version of a path that a cut has found, or nil.
func (s *sink) newest(name string) *Version {
	if under := s.under[name]; len(under) > 0 {
		return under[len(under)-1].Version
	}
	return s.target.counted(name)
}

func (s *sink) reachOf(name string, c change) reach {
	open := s.tracker.writing[name]
	switch {
	case c.isBacklog:
		return nowhere
	case s.tracker.isRestless(name):
		return deletions
	case open != nil:
		return itsFolder
	}
	return everywhere
}

// admit settles a path's change with what the cut has found, and reports whether that needs a place in the queue.
func (s *sink) admit(it *item, stamp int64) bool {
	c, under := s.dirty[it.Name], s.under[it.Name]
	it.Read, it.since, it.overdue = stamp, stamp, time.Now().Add(s.pace.patience)
	last := s.latest(it.Name)
	if it.Size-last.size() > largeFile || it.reach >= deletions {
		it.overdue = time.Time{}
	}
	if it.state == unread {
		c.since = time.Now()
		if n := len(under) - 1; n >= 0 && under[n].state == unread && under[n].reach != nowhere { // it keeps its place
			under[n].reach = it.reach
			return false
		}
		return true
	}
	isUnchanged := it.state == queued && !c.isWritten && len(under) == 0 && last.looksLike(it.Version)
	if c.last == it.last {
		delete(s.dirty, it.Name)
	} else {
		c.first, c.since, c.isForced, c.isAwaited = it.last+1, time.Now(), false, false
	}
	if it.state == failed {
		s.retry(it)
	}
	if isUnchanged {
		delete(s.tracker.failures, it.Name)
		s.free(it)
	}
	return !isUnchanged
}

// retry has the next cut replace an item whose file has changed.
func (s *sink) retry(it *item) {
	it.state = failed
	s.failures[it.Name]++
	s.tracker.events++
	c := s.note(it.Name, reviewed)
	c.isWritten, c.isForced = true, it.isForced
	if s.failures[it.Name] < maxFailures || it.isForced {
		s.noticed = s.tracker.events
	}
}

func (s *sink) enqueue(cut []*item) {
	for _, it := range s.queue.add(cut) {
		s.unlist(it)
		if it.state == moving {
			it.cancel()
		} else {
			s.free(it)
		}
	}
	for _, it := range cut {
		s.under[it.Name] = append(s.under[it.Name], it)
	}
}

func (s *sink) unlist(it *item) {
	s.under[it.Name] = slices.DeleteFunc(s.under[it.Name], func(other *item) bool { return other == it })
	if len(s.under[it.Name]) == 0 {
		delete(s.under, it.Name)
	}
}

// step has the changes count whose turn has come, and starts transfers. It returns the next value of concluded, and when to step again.
func (s *sink) step(ctx context.Context, jobs *sync.WaitGroup) (concluded uint64, pause time.Duration) {
	now := time.Now()
	ready, awaited := s.queue.release(now, s.target.counted)
	for _, it := range ready {
		s.unlist(it)
		s.tracker.forget(it.Name)
		if !it.isRegular() {
			delete(s.failures, it.Name)
		}
	}
	s.telling = slices.DeleteFunc(ready, func(it *item) bool { return it.Kind == "" }) // those cannot be read
	s.target.count(s.telling)
	for _, isBacklog := range []bool{false, true} {
		for _, it := range s.queue {
			if it.state == queued && isBacklog == (it.reach == nowhere) {
				s.start(ctx, jobs, it)
			}
		}
	}
	concluded, pause = s.cutThrough, time.Hour
	if len(s.dirty)+len(s.queue)+len(s.backlog) > 0 {
		pause = reviewPeriod
	}
	if awaited != nil {
		concluded, pause = awaited.after, min(pause, awaited.overdue.Sub(now))
	}
	if s.noticed > s.cutThrough {
		pause = min(pause, s.lastCut.Add(s.pace.spacing).Sub(now))
	}
	return concluded, max(pause, time.Millisecond)
}

// start transfers one version of a path at a time. Small files have transfers of their own, so they overtake large ones.
func (s *sink) start(ctx context.Context, jobs *sync.WaitGroup, it *item) {
	base := s.latest(it.Name)
	isSmall, limit := it.Size <= smallFile, parallel
	if it.reach == nowhere {
		limit = parallel * 3 / 4
	}
	if s.running[isSmall] >= limit || slices.ContainsFunc(s.under[it.Name], func(other *item) bool { return other.state == moving }) {
		return
	}
	ctx, it.cancel = context.WithCancel(ctx)
	it.state = moving
	s.running[isSmall]++
	jobs.Go(func() {
		defer it.cancel()
		err := s.transfer(ctx, it, base)
		s.tracker.update(func() {
			s.running[isSmall]--
			s.finish(it, err, ctx.Err() != nil)
		})
		s.wake.Send()
	})
}

func (s *sink) transfer(ctx context.Context, it *item, base *Version) (err error) {
	if it.data != nil {
		return s.target.transfer(ctx, it, bytes.NewReader(it.data), base)
	}
	f := it.file
	if f == nil {
		if f, err = s.tracker.reopen(it); err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
	}
	if it.isOpen && it.Size <= maxCopied && !base.isLog() {
		data, err := s.tracker.readWhole(it, f)
		if err != nil {
			return err
		}
		return s.target.transfer(ctx, it, bytes.NewReader(data), base)
	}
	if err := s.target.transfer(ctx, it, f, base); err != nil || it.isRemote {
		return err
	}
	return s.tracker.requireStill(it, f)
}

// finish follows a transfer. After a failure of the target, the item is tried again.
func (s *sink) finish(it *item, err error, wasCancelled bool) {
	t := s.tracker
	unreadable, isLocal := errors.AsType[readError](err)
	isPartial := it.wasUnclosed && !it.isOpen && t.writing[it.Name] != nil
	switch {
	case wasCancelled:
	case errors.Is(err, errChanged), errors.Is(err, io.EOF), isPartial:
		s.retry(it)
	case isLocal:
		t.fail(it.Name, unreadable.error)
		it.Version, it.state = &Version{Name: it.Name, Read: it.Read}, arrived
	case err != nil:
		it.state = queued
		return
	default:
		it.state = arrived
		delete(s.failures, it.Name)
	}
	s.free(it)
}

// lacks reports whether a change to a path, up to an event, does not count yet.
func (s *sink) lacks(name string, event uint64) bool {
	c := s.dirty[name]
	return c != nil && c.first <= event || slices.ContainsFunc(s.under[name], func(it *item) bool { return it.first <= event })
}

// extension returns base if a file only appends to it, and otherwise nil.
func extension(it *item, from io.ReaderAt, base *Version) *Version {
	const maxCompared = 64 << 20 // beyond this size, only the edges show whether a file that has grown still has its earlier contents
	if !base.isRegular() || it.Size < base.Size {
		return nil
	}
	edgesOnly := it.Size > base.Size && !it.isForced && (base.isLog() || base.Size > maxCompared)
	if !base.isPrefixOf(from, edgesOnly) {
		return nil
	}
	return base
}
