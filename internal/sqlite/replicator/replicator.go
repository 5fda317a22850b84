// Package replicator gets a primary's databases into the bucket. A Replicator owns one database: its Litestream, its WAL pin,
// its uploads, their verification and their repair. A Set has all of them, and what they share. See ../DESIGN.md.
package replicator

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/litestream"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const restartDelay = time.Second

// state says what a Replicator's Litestream does.
type state int

const (
	halted     state = iota // nothing runs, and nothing starts by itself
	running                 // Litestream has the database open
	restarting              // it does not, and may resume the stream
	leaving                 // it does not, and needs a new stream
	postponed               // the same since the start, for which another program's transaction was in the way
)

// Replicator replicates one database: a single file, a directory's catalog or one of its members.
type Replicator struct {
	set  *Set
	name string // in its directory; empty for the set's root
	file *localfile.File
	db   *dbfile.DB
	pin  pin
	path pathWatch
	// checkpointed is the file's revision without its WAL when it was opened.
	checkpointed int64
	// replace ends the stream. A member begins its next one itself, and the root asks the primary for an epoch.
	replace func() error

	stream     atomic.Pointer[stream]              // nil before the first one
	litestream atomic.Pointer[litestream.Instance] // nil unless the state is running
	lastPID    atomic.Int32                        // of Litestream, also while that closes the database
	stalls     chan error                          // why Litestream needs a restart
	stepNow    routine.Signal
	stop       func() // ends supervise

	// busy is held while Litestream or the stream changes, and guards the rest.
	busy        routine.Lock
	state       state
	restarted   time.Time
	retryAt     time.Time // the next attempt of a state that is neither halted nor running
	repaired    time.Time
	repairAt    time.Time // the earliest next repair
	repairPause time.Duration
}

func openReplicator(ctx context.Context, set *Set, name string, file *localfile.File) (_ *Replicator, err error) {
	r := &Replicator{set: set, name: name, file: file, stalls: make(chan error, 1), stepNow: routine.NewSignal(), stop: func() {}, busy: routine.NewLock()}
	r.checkpointed, _ = dbfile.CheckpointedRevision(file.Path)
	r.db, err = dbfile.Open(ctx, file.Path)
	r.pin = newPin(r.db, file)
	if err == nil {
		r.watchPath()
	}
	return r, err
}

// unwatch precedes the close of the database.
func (r *Replicator) unwatch() {
	if r.path.end != nil {
		r.path.end()
	}
	r.path.looking.Lock()
	defer r.path.looking.Unlock()
	r.path.isClosed = true
}

// close disconnects the programs that still use a deleted WAL, if a restore may follow. They would checkpoint into the restored file.
func (r *Replicator) close() {
	if r.set.Host.Automatic || r.db.Overwritten() {
		if err := r.db.DisconnectDeletedWAL(); err != nil {
			r.file.Log.Warn("another program still uses the deleted WAL, and must reconnect: its checkpoint would damage the database", "path", r.file.Shown, "error", err)
		}
	}
	r.db.Close()
}

// exclusively runs a change of the state beside the supervisor.
func (r *Replicator) exclusively(change func() error) error {
	r.busy.Lock()
	defer r.busy.Unlock()
	defer r.stepNow.Send()
	return change()
}

// start supervises the current stream until halt.
func (r *Replicator) start() {
	r.stop = routine.Background(context.Background(), r.supervise)
}

// halt ends every job. Litestream keeps the database open, and with it the WAL.
func (r *Replicator) halt() {
	r.stop()
	r.busy.Lock()
	defer r.busy.Unlock()
	r.state = halted
	if s := r.stream.Load(); s != nil {
		s.stop()
	}
}

// launch starts the jobs of the current stream, and Litestream. The caller holds r.busy.
func (r *Replicator) launch() error {
	s := r.stream.Load()
	s.stop = routine.Background(context.Background(), s.run)
	if r.state == postponed {
		r.file.Log.Warn("uploads begin when another program's write transaction ends", "path", r.file.Shown)
		s.close()
		s.setLocked(true)
		r.retryAt = time.Now().Add(restartDelay)
		return nil
	}
	if err := r.openLitestream(); err != nil {
		return err
	}
	if r.name == "" {
		r.file.Log.Info("replicating", "path", r.file.Shown, "url", s.replica.URL(), "epoch", s.id.Number, "litestream_pid", r.litestreamPID())
	} else {
		r.file.Log.Info("replicating", "stream", s.id.Number, "litestream_pid", r.litestreamPID())
	}
	return nil
}

// switchTo makes s the current stream, without starting it. The caller holds r.busy, and has closed Litestream.
func (r *Replicator) switchTo(s *stream) {
	if old := r.stream.Load(); old != nil {
		old.stop()
		if old.damaged() != nil {
			r.noteRepair()
		}
		r.state = halted
	}
	wait.Received(r.stalls) // of the old stream
	r.stream.Store(s)
}

// noteRepair keeps a bucket that damages every upload from getting one snapshot after another.
func (r *Replicator) noteRepair() {
	if time.Since(r.repaired) > 2*r.repairPause+10*time.Minute {
		r.repairPause = 0
	}
	r.repaired = time.Now()
	r.repairPause = min(max(2*r.repairPause, 5*time.Second), time.Hour)
	r.repairAt = r.repaired.Add(r.repairPause)
}

func (r *Replicator) openLitestream() error {
	s := r.stream.Load()
	spec := litestream.Spec{Path: r.file.Path, StateDir: r.file.Dir.Path(""), Epoch: s.epoch, Check: r.checkUpload}
	if r.name != "" {
		spec.Stream = s.id.Number
	}
	instance, err := r.set.Litestream.Open(spec)
	if err != nil {
		r.retryIn(restarting, 2*restartDelay)
		return err
	}
	r.state = running
	r.litestream.Store(&instance)
	r.lastPID.Store(int32(instance.PID()))
	s.setLocked(false)
	s.uploadNow.Send()
	return nil
}

// closeLitestream leaves it to the caller to say what comes next.
func (r *Replicator) closeLitestream() {
	if instance := r.litestream.Swap(nil); instance != nil {
		(*instance).Close()
	}
}

func (r *Replicator) litestreamPID() int {
	if instance := r.litestream.Load(); instance != nil {
		return (*instance).PID()
	}
	return 0
}

func (r *Replicator) retryIn(next state, pause time.Duration) {
	r.state, r.retryAt = next, time.Now().Add(pause)
}

// reportStall asks the supervisor to deal with a Litestream that runs, but must not or does not go on.
func (r *Replicator) reportStall(cause error) {
	routine.Offer(r.stalls, cause)
	r.stepNow.Send()
}

// supervise has no timer while Litestream runs and the stream is sound.
func (r *Replicator) supervise(ctx context.Context) {
	for ctx.Err() == nil {
		r.busy.Lock()
		pause := r.step()
		r.busy.Unlock()
		var exited <-chan struct{}
		if instance := r.litestream.Load(); instance != nil {
			exited = (*instance).Done()
		}
		select {
		case <-ctx.Done():
		case <-exited:
		case <-r.stepNow:
		case <-time.After(pause):
		}
	}
}

// step does what is due, and returns the time until the next thing is.
func (r *Replicator) step() (pause time.Duration) {
	if instance := r.litestream.Load(); instance != nil && wait.Received((*instance).Done()) {
		r.litestream.Store(nil)
		r.retryIn(restarting, restartDelay-time.Since(r.restarted))
	}
	select {
	case cause := <-r.stalls:
		r.unstick(cause)
	default:
	}
	if r.state == halted {
		return routine.Forever
	}
	if damage := r.stream.Load().damaged(); damage != nil && time.Until(r.repairAt) <= 0 {
		r.repair(damage)
	}
	if r.state != running && time.Until(r.retryAt) <= 0 {
		if err := r.restart(); err != nil {
			r.file.Log.Error("cannot restart Litestream", "error", err)
		}
	}
	pause = routine.Forever
	if r.state != running {
		pause = time.Until(r.retryAt)
	}
	if r.stream.Load().damaged() != nil {
		pause = min(pause, time.Until(r.repairAt))
	}
	return pause
}

// unstick restarts a Litestream that makes no progress. It only stops one whose file was replaced.
func (r *Replicator) unstick(cause error) {
	switch s := r.stream.Load(); {
	case r.state != running:
	case errors.Is(cause, dbfile.ErrReplaced):
		r.file.Log.Warn("stopping Litestream, because the file was replaced")
		r.closeLitestream()
		r.state = halted
	case errors.Is(cause, errNoRoom), errors.Is(cause, dbfile.ErrBrokenWAL):
		r.replaceWAL(cause)
	default:
		r.file.Log.Warn("Litestream makes no progress, restarting it", "error", cause)
		r.set.Primary.Stalled()
		if !r.pin.hold(s.id, s.position(), r.closeLitestream) || r.resume() != nil {
			r.retryIn(restarting, 0)
		}
	}
}

// replaceWAL moves the WAL into the file before Litestream has read it. The next stream then begins with a snapshot.
func (r *Replicator) replaceWAL(cause error) {
	r.file.Log.Warn("uploading a snapshot", "reason", cause)
	r.closeLitestream()
	if err := r.db.TruncateWAL(); err != nil {
		r.file.Log.Warn("cannot empty the WAL", "error", err)
	}
	r.retryIn(restarting, 0)
}

// restart resumes the stream, or replaces it if the WAL has moved on. After an error, the supervisor tries again.
func (r *Replicator) restart() error {
	r.restarted = time.Now()
	r.retryIn(r.state, 2*restartDelay)
	if err := r.inPlace(); err != nil {
		return err
	}
	if r.state == restarting && r.canResume() {
		return r.resume()
	}
	return r.replace()
}

func (r *Replicator) canResume() bool {
	s := r.stream.Load()
	txid := s.position()
	isEmpty := txid == 0 && r.file.Dir.LastStaged(s.id.Number).MaxTXID == 0
	return isEmpty || r.pin.hold(s.id, txid, func() {})
}

func (r *Replicator) resume() error {
	if err := r.openLitestream(); err != nil {
		return err
	}
	r.file.Log.Info("Litestream restarted", "litestream_pid", r.litestreamPID())
	return nil
}

// repair replaces a damaged stream with a new one, which begins with a snapshot of the local file.
func (r *Replicator) repair(damage error) {
	r.file.Log.Warn("replica is damaged, starting a new epoch", "error", damage)
	r.repairAt = time.Now().Add(5 * restartDelay)
	if err := r.replace(); err != nil {
		r.file.Log.Error("cannot replace the damaged epoch", "error", err)
	}
}

// leave ends the uploads to the current stream, for good. With continues, it reports whether the WAL is pinned
// for a stream that builds on that one. The caller holds r.busy.
func (r *Replicator) leave(continues bool) (pinned bool) {
	s := r.stream.Load()
	s.close()
	pinned = continues && s.damaged() == nil && r.pin.hold(s.id, s.position(), r.closeLitestream)
	r.closeLitestream()
	r.retryIn(leaving, 2*restartDelay) // in case a later step fails
	return pinned
}

// prepareWrites also tries the write lock: while a long transaction has that, each attempt would waste a stream.
func (r *Replicator) prepareWrites() error {
	err := r.db.PrepareWrites()
	if s := r.stream.Load(); s != nil {
		s.setLocked(errors.Is(err, dbfile.ErrLocked))
	}
	return err
}

// postpone reports whether the application should start although another program's transaction holds up a snapshot.
// It can read meanwhile. The old stream then gets no upload until a new one replaces it.
func (r *Replicator) postpone() bool {
	if !r.set.startsBesideWriter() || !errors.Is(r.db.PrepareWrites(), dbfile.ErrLocked) {
		return false
	}
	if _, err := r.db.Marker(); err != nil { // the heartbeats need its revision
		return false
	}
	r.state = postponed
	return true
}

// inPlace fails if the file or its state directory was moved or replaced.
func (r *Replicator) inPlace() error {
	if !r.file.Dir.InPlace() {
		return fmt.Errorf("%s %w", r.file.Dir.Path(""), statedir.ErrLost)
	}
	r.checkOverwritten()
	_, err := r.db.WAL()
	return err
}
