package replicator

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/litestream"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// These bound what a set does at once, so that a thousand databases start without a thousand requests.
const (
	parallelUploads     = 32
	parallelAudits      = 16
	parallelInspections = 8
	parallelOpens       = 16
)

// Config is what a Set needs of its primary.
type Config struct {
	Host       *host.Host
	Litestream litestream.Runner
	Requests   *routine.Requests
	Primary    Primary
}

// Primary has the questions and the news for the primary. None of them may wait.
type Primary struct {
	IsSteady, IsPaused, IsStopping func() bool
	BucketErr                      func() error // of the last look for claims

	Changed func() // a heartbeat would say something else
	Active  func() // TakeActive has more to say
	Stalled func() // an upload has stood still although the bucket answers
}

// Entry says how the databases begin an epoch.
type Entry struct {
	Epoch *replica.Epoch
	// TXID is the last upload of an epoch that resumes. It is 0 for a new one.
	TXID uint64
	// Last is the last heartbeat of an epoch that resumes, or of the one that this primary has just left.
	Last replica.Heartbeat
	// Continues says that the epoch may build on the one that Leave has ended.
	Continues bool
	// Detached says that nothing is uploaded or marked, and that the set is not started, until the next epoch.
	Detached bool
	// Bases are those of promoted files, by their names in a directory or by "".
	Bases map[string]*localfile.Base
}

// Status is how much of a database or of a whole set is in the bucket.
type Status struct {
	TXID    uint64 // of the root, and read back
	Lag     time.Duration
	Through time.Time // every earlier commit is in the bucket
	Moved   time.Time // when a long transfer last made progress
	Alarms  health.Alarms

	Ready       bool // the first upload is verified
	Damaged     bool // it must be replaced
	UploadsFail bool // and have for longer than --max-lag
	NeedsBase   bool // a restore may need the files of an earlier epoch

	largeChange bool // one is on its way, and excuses the lag
}

// Set replicates the databases of one run of a primary. A single file is a set of one: its root.
// The root of a directory is the catalog. Only the primary's main loop may open, enter, leave and close it.
type Set struct {
	Config
	began     time.Time
	root      *Replicator
	directory *directory // nil for a single file
	prepared  preparation

	watcher                      *watcher
	prober                       prober
	uploads, audits, inspections routine.Turns
	auditNow, needsEpoch         routine.Signal
	stopJobs, stopWatcher        func()

	needsBase   atomic.Bool
	urgent      atomic.Int32 // how many callers wait for an upload
	reconnected atomic.Pointer[time.Time]
	neighbours  atomic.Pointer[[]string] // see Heartbeat.Neighbours; nil before the first search
	checks      localChecks
	rechecks    rechecks
	closed      *Closed // nil until Close
}

// preparation is what Leave and Prepare have done for the next epoch.
type preparation struct {
	pinned bool // the root's WAL is kept for a stream that builds on the last one
	stream *stream
	entry  Entry
}

// Open opens the root, and starts nothing.
func Open(ctx context.Context, c Config) (_ *Set, err error) {
	s := &Set{
		Config: c, began: time.Now(), prober: prober{replica: c.Host.Replica},
		uploads: routine.NewTurns(parallelUploads), audits: routine.NewTurns(parallelAudits), inspections: routine.NewTurns(parallelInspections),
		auditNow: routine.NewSignal(), needsEpoch: routine.NewSignal(), stopJobs: func() {},
	}
	s.watcher = newWatcher(c.Host.Log)
	if s.root, err = openReplicator(ctx, s, "", c.Host.File); err != nil {
		s.watcher.close()
		return nil, err
	}
	s.root.replace = func() error {
		s.needsEpoch.Send()
		return nil
	}
	if c.Host.Directory != nil {
		s.directory = newDirectory(s)
	}
	watching, stop := context.WithCancel(context.Background())
	s.stopWatcher = stop
	go s.watcher.run(watching, c.Host.FilePoll/2)
	if s.directory == nil {
		go s.watchNeighbours(watching)
	}
	return s, nil
}

func (r *Replicator) isCatalog() bool { return r.name == "" && r.set.directory != nil }

// startsBesideWriter reports whether the application starts although another program's transaction holds up a snapshot.
// With automatic failover, a standby takes over instead.
func (s *Set) startsBesideWriter() bool { return s.Host.Exec != "" && !s.Host.Automatic }

// PrepareWrites switches the root to WAL mode, and fails while another program has its write lock.
func (s *Set) PrepareWrites() error { return s.root.exclusively(s.root.prepareWrites) }

// CanResume reports whether the run can begin in e, whose last upload is txid.
func (s *Set) CanResume(e *replica.Epoch, txid uint64) bool {
	return s.root.pin.hold(e, txid, func() {}) || s.root.postpone()
}

// Prepare readies the files for an epoch, and uploads nothing yet. After an error, the set stays in the epoch that it had.
func (s *Set) Prepare(ctx context.Context, e Entry) error {
	next := s.root.newStream(e.Epoch, e.Epoch.Number)
	if err := s.root.exclusively(func() error { return s.prepareRoot(ctx, next, e) }); err != nil {
		return err
	}
	s.prepared.stream, s.prepared.entry = next, e
	return s.startFiles(e.Epoch.Database)
}

// Enter moves the halted set into the epoch that Prepare has readied. Status then describes that one.
func (s *Set) Enter() {
	next, e := s.prepared.stream, s.prepared.entry
	_ = s.root.exclusively(func() error {
		s.root.switchTo(next)
		return nil
	})
	s.directory.enter(e)
	wait.Received(s.needsEpoch)
	inherits := e.TXID > 0 && e.Last.NeedsBase || e.Continues && s.directory != nil
	s.needsBase.Store(next.remote.pointer != nil || len(e.Bases) > 0 || inherits)
}

func (s *Set) prepareRoot(ctx context.Context, next *stream, e Entry) error {
	if e.Detached {
		next.close()
		return nil
	}
	if e.TXID > 0 {
		next.resumeAfter(e.TXID, e.Last.Verified, e.wasLocked())
		return nil
	}
	if e.Continues && s.prepared.pinned && next.continueFrom(ctx, replica.Base{Position: *e.Epoch.Parent}, e.Last) {
		return nil
	}
	if err := s.root.pin.markStart(e.Epoch); err != nil {
		return err
	}
	next.buildOn(e.Bases[""])
	return nil
}

// wasLocked reports whether the last run ended with the alarm about the write lock.
func (e Entry) wasLocked() bool { return health.Alarms(e.Last.Alarms).Has(alarm.SQLiteWriteLock) }

// startFiles begins to replicate whatever is not a database in a directory, unless that is done. That outlasts a change of epoch.
func (s *Set) startFiles(database string) error {
	if s.directory != nil {
		return s.directory.startTree(database)
	}
	if name := layout.Neighbour(s.Host.Path); name != "" && !s.Host.ToldOfNeighbours {
		s.Host.ToldOfNeighbours = true
		s.Host.Log.Warn("only the database is replicated, not the files beside it: to cover uploads too, name the directory", "path", s.Host.Path, "example", name)
	}
	return nil
}

// Start follows Enter. opened returns once the databases of a directory are open, so that the application cannot lock holdfast out.
// After an error, the jobs run all the same, and Litestream is tried again.
func (s *Set) Start(auditPeriod time.Duration) (opened func() error, err error) {
	err = s.root.exclusively(s.root.launch)
	s.root.start()
	result := make(chan error, 1)
	s.stopJobs = routine.Background(context.Background(), func(ctx context.Context) {
		var jobs sync.WaitGroup
		jobs.Go(func() { s.keepAuditing(ctx, auditPeriod) })
		jobs.Go(func() { s.copyBases(ctx) })
		if s.directory != nil {
			s.directory.run(ctx, result)
		} else {
			result <- nil
		}
		jobs.Wait()
	})
	return func() error { return <-result }, err
}

// NeedsEpoch signals that the root must get a new epoch. It does so again until it has one.
func (s *Set) NeedsEpoch() <-chan struct{} { return s.needsEpoch }

// RequestRepair has the epoch replaced by one that begins with a snapshot.
func (s *Set) RequestRepair(cause error) { s.root.stream.Load().requestRepair(cause) }

// Leave ends the root's uploads before the next epoch is claimed. With continues, that one may build on them.
func (s *Set) Leave(continues bool) {
	_ = s.root.exclusively(func() error {
		s.prepared.pinned = s.root.leave(continues && s.directory == nil)
		return nil
	})
}

// Halt ends every job. The databases stay open, and Status keeps its last answer.
func (s *Set) Halt() {
	s.stopJobs()
	if s.root.stream.Load() != nil { // otherwise it keeps the state that CanResume has chosen
		s.root.halt()
	}
	routine.Each(parallelOpens, s.directory.list(), func(m *member) { m.replicator.halt() })
}

// Closed is what a set leaves behind.
type Closed struct {
	FilesStored  bool  // the bucket has every file beside the databases, if the last Flush has succeeded
	Checkpointed int64 // the root's revision without its WAL
}

// Close ends Litestream within grace, and closes the databases. It may be called again.
func (s *Set) Close(grace time.Duration) Closed {
	if s.closed != nil {
		return *s.closed
	}
	s.Halt()
	s.Litestream.Stop(grace)
	s.root.unwatch()
	s.stopWatcher()
	s.watcher.close()
	s.closed = &Closed{}
	if s.directory != nil {
		s.closed.FilesStored = s.directory.close()
	} else {
		s.closed.FilesStored = layout.Neighbour(s.Host.Path) == ""
	}
	s.root.close()
	s.closed.Checkpointed, _ = dbfile.CheckpointedRevision(s.Host.Path)
	return *s.closed
}

// streams returns the current stream of each database, with the root's first.
func (s *Set) streams() []*stream {
	members := s.directory.list()
	all := append(make([]*stream, 0, 1+len(members)), s.root.stream.Load())
	for _, m := range members {
		all = append(all, m.replicator.stream.Load())
	}
	return all
}

// Status reads only memory, so neither the disk nor the application's transactions can delay a renewal.
func (s *Set) Status() Status {
	now := time.Now()
	status := s.root.stream.Load().status(now)
	status.NeedsBase = s.needsBase.Load()
	s.checks.amend(&status.Alarms)
	if s.directory != nil {
		s.directory.amend(&status, now)
	}
	return status
}

// Count returns that of the root. It costs less than Status.
func (s *Set) Count() Count { return s.root.stream.Load().state().count }

// Describe adds to a heartbeat what the next run needs in order to judge the files and to resume. It reads only memory.
func (s *Set) Describe(beat *replica.Heartbeat) {
	root := s.root.stream.Load()
	root.update(func() { beat.Checkpoint = root.local.checkpointed })
	beat.Revision, beat.Verified, beat.Streams = s.root.db.Revision(), root.verified(), s.directory.describe()
	if names := s.neighbours.Load(); names != nil {
		beat.Neighbours = *names
	}
	beat.Unprotected = s.directory.unprotected()
	if lost := s.checks.lost.Load(); lost != nil && s.directory != nil {
		beat.Lost = *lost
	}
}

// noteActivity follows the first change to a sleeping database.
func (s *Set) noteActivity() {
	s.Primary.Active()
	s.directory.recordSoon()
}

// noteTrouble follows a failed read of a database, which may have been deleted.
func (s *Set) noteTrouble() {
	if s.directory != nil {
		s.directory.scanNow.Send()
	}
}

// reconnect makes every job repeat its request, once for all the databases that have waited out an outage.
func (s *Set) reconnect() {
	if last := s.reconnected.Load(); last != nil && time.Since(*last) < 2*probePeriod {
		return
	}
	s.reconnected.Store(new(time.Now()))
	s.Host.Log.Info("bucket is reachable again")
	s.Requests.Abandon()
	s.Primary.Changed()
}

// application returns the replicators of the databases to which the application writes.
func (s *Set) application() (all []*Replicator) {
	if s.directory == nil { // only holdfast writes to a catalog
		return []*Replicator{s.root}
	}
	for _, m := range s.directory.list() {
		all = append(all, m.replicator)
	}
	return all
}

// Databases returns the connections to the application's databases, by their names in a directory or by "".
func (s *Set) Databases() map[string]*dbfile.DB {
	all := map[string]*dbfile.DB{}
	for _, r := range s.application() {
		all[r.name] = r.db
	}
	return all
}

// Connections is Databases without the names.
func (s *Set) Connections() (all []*dbfile.DB) {
	for _, r := range s.application() {
		all = append(all, r.db)
	}
	return all
}

// Database returns one of those, or nil.
func (s *Set) Database(name string) *dbfile.DB {
	if s.directory == nil {
		return s.root.db
	}
	if m := s.directory.named(name); m != nil {
		return m.replicator.db
	}
	return nil
}

// TakeActive returns the names of those that may have a commit since the last call.
func (s *Set) TakeActive() (names []string) {
	s.watcher.catchUp()
	for _, each := range s.streams() {
		each.update(func() {
			if each.local.unread && !each.replicator.isCatalog() {
				names = append(names, each.replicator.name)
			}
			each.local.unread = !each.local.asleep
		})
	}
	return names
}

// SawCommit reports whether any of them has had a commit in this epoch.
func (s *Set) SawCommit() (seen bool) {
	for _, r := range s.application() {
		each := r.stream.Load()
		each.sample()
		each.update(func() { seen = seen || each.local.usage.commits })
	}
	return seen
}
