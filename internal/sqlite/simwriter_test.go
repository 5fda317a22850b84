package sqlite

import (
	"context"
	"errors"
	"time"

	"github.com/superfly/ltx"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/primary"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/replicator"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// simWriter stands in for replicator.Set on an abstract file, and for its Litestream. world.mu guards its fields.
type simWriter struct {
	*boot
	p    *primary.Primary
	host *host.Host

	epoch     *replica.Epoch
	count     replicator.Count
	counted   *commit // the head of the last upload that counts
	hasCount  bool    // there is one in this epoch
	damage    error
	pointer   *simPointer // until it is stored
	needsBase bool

	next     replicator.Entry // of Prepare
	nextBase *simPointer
	pinned   bool

	uploadNow, needsEpoch routine.Signal
	stop                  func()
	closed                bool
}

type simPointer struct {
	base      replica.Base
	increment []byte
}

func (d simDisk) OpenWriter(_ context.Context, p *primary.Primary, c replicator.Config) (primary.Writer, error) {
	w := &simWriter{boot: d.boot, p: p, host: c.Host, uploadNow: routine.NewSignal(), needsEpoch: routine.NewSignal(), stop: func() {}}
	return w, d.powered.Err()
}

func (w *simWriter) Check() error                           { return simDisk{w.boot}.Writable() }
func (w *simWriter) InPlace() error                         { return nil }
func (w *simWriter) SawCommit() bool                        { return true }
func (w *simWriter) Prune(context.Context, time.Time) error { return nil }
func (w *simWriter) NeedsEpoch() <-chan struct{}            { return w.needsEpoch }
func (w *simWriter) Halt()                                  { w.stop() }
func (w *simWriter) LockOthers()                            { w.do(func() { w.writesLocked = true }) }
func (w *simWriter) RequestRepair(cause error) {
	w.do(func() { w.damage = cause })
	w.needsEpoch.Send()
}

func (w *simWriter) Count() (count replicator.Count) {
	w.do(func() { count = w.count })
	return count
}

func (w *simWriter) Status() (s replicator.Status) {
	w.do(func() {
		s = replicator.Status{TXID: w.count.ReadBack, Ready: w.hasCount, Damaged: w.damage != nil, NeedsBase: w.needsBase}
	})
	return s
}

func (w *simWriter) Describe(beat *replica.Heartbeat) {
	w.do(func() { beat.Revision = w.db.marker.Revision })
}

func (w *simWriter) PrepareWrites() error {
	w.change(func() {
		w.exists = true
		w.openWAL()
	})
	return w.powered.Err()
}

// openWAL begins a WAL unless there is one. The caller holds world.mu.
func (b *boot) openWAL() {
	if b.wal.Salt == 0 {
		b.wal.Salt = 1 + b.random.Uint64N(1<<62)
	}
}

// Close checkpoints, as the last connection does, if everything is uploaded.
func (w *simWriter) Close(time.Duration) replicator.Closed {
	w.Halt()
	if w.closed {
		return replicator.Closed{}
	}
	w.closed = true
	if (simDisk{w.boot}).HasWriter() { // which may commit meanwhile
		time.Sleep(100 * time.Millisecond)
	}
	w.change(func() {
		if !w.console && !w.writesLocked && w.stagedAt.Includes(w.wal) && w.random.IntN(2) == 0 {
			w.wal, w.unsynced = dbfile.WALPosition{}, 0
		}
	})
	return replicator.Closed{}
}

func (w *simWriter) mark(e *replica.Epoch) {
	w.change(func() {
		if w.sealed {
			w.violate("%s marks a sealed file", w.name)
		}
		w.db.marker, w.unsynced = dbfile.Marker{Database: e.Database, Epoch: e.Number, Revision: w.db.marker.Revision + 1}, 0
		w.writeFrame()
	})
}

func (w *simWriter) CanResume(e *replica.Epoch, txid uint64) (continuous bool) {
	w.do(func() { continuous = w.staged.Epoch == e.Number && w.staged.TXID >= txid && w.wal.Includes(w.stagedAt) })
	if continuous {
		w.mark(e)
	}
	return continuous
}

func (w *simWriter) Leave(continues bool) {
	w.do(func() { w.count.Closed = true })
	count := w.Count()
	w.pinned = continues && w.CanResume(w.epoch, count.Position())
}

func (w *simWriter) Prepare(ctx context.Context, e replicator.Entry) error {
	w.next, w.nextBase = e, nil
	var base *replica.Base
	switch {
	case e.Detached:
		w.change(w.openWAL)
		return w.powered.Err()
	case e.TXID > 0:
		return w.powered.Err()
	case e.Continues && w.pinned && w.host.Replica.CheckBase(ctx, replica.Base{Position: *e.Epoch.Parent}, 0) == nil:
		base = &replica.Base{Position: *e.Epoch.Parent}
	case e.Bases[""] != nil:
		base = &e.Bases[""].Base
	}
	w.mark(e.Epoch)
	w.change(func() {
		w.staged, w.stagedAt = replica.Position{Epoch: e.Epoch.Number}, dbfile.WALPosition{}
		if base != nil {
			w.staged.TXID = base.TXID
			w.nextBase = &simPointer{*base, w.stage(base.TXID).data}
		}
	})
	return w.powered.Err()
}

func (w *simWriter) Enter() {
	e := w.next
	w.do(func() {
		w.epoch, w.count, w.damage, w.pointer = e.Epoch, replicator.Count{ReadBack: e.TXID, Closed: e.Detached}, nil, w.nextBase
		w.hasCount, w.needsBase = false, w.pointer != nil || e.TXID > 0 && e.Last.NeedsBase
	})
	wait.Received(w.needsEpoch)
}

func (w *simWriter) Start(time.Duration) (func() error, error) {
	w.do(func() { w.primary, w.writer = w.p, w })
	w.stop = routine.Background(context.Background(), w.replicate)
	return func() error { return nil }, nil
}

// Secure waits until an upload counts that has every commit so far.
func (w *simWriter) Secure(ctx context.Context, _ bool) error {
	var head *commit
	w.do(func() { head = w.db.head })
	w.uploadNow.Send()
	return wait.Until(ctx, 5*time.Millisecond, func() (done bool) {
		w.do(func() { done = w.hasCount && w.counted.includes(head) })
		return done
	})
}

// replicate uploads the file once per interval. As with Litestream, a file that was prepared is sent until it arrives.
func (w *simWriter) replicate(ctx context.Context) {
	defer routine.Background(ctx, w.copyBase)()
	for pause := time.Duration(0); w.uploadNow.Await(ctx, pause) && w.powered.Err() == nil; pause = simInterval {
		if w.Status().Damaged || w.Count().Closed {
			w.needsEpoch.Send()
		}
		if w.storePointer(ctx) != nil {
			continue
		}
		var upload stagedUpload
		var head *commit
		w.do(func() {
			if w.staged.Epoch != w.epoch.Number { // Prepare has moved on
				return
			}
			upload, head = w.stage(w.count.Position()), w.db.head
			if upload.data == nil && !w.count.Closed {
				w.counted, w.hasCount = head, true
			}
		})
		if upload.data != nil {
			w.send(ctx, upload)
		}
	}
}

func (w *simWriter) send(ctx context.Context, upload stagedUpload) {
	request, cancel := context.WithTimeout(context.WithValue(ctx, uploadKey{}, true), replica.RequestTimeout)
	defer cancel()
	err := w.request(request, true, func() {
		w.store(w.host.Replica.Increment(upload.at).Key, upload.data)
		if !w.count.Closed && w.epoch.Number == upload.at.Epoch { // otherwise the next epoch's parent may be fixed already
			w.countReplicated(upload.head)
		}
	})
	w.do(func() {
		if err == nil && w.count.Advance(upload.at.TXID) {
			w.countReplicated(upload.head)
			w.counted, w.hasCount = upload.head, true
		}
	})
}

func (w *simWriter) storePointer(ctx context.Context) error {
	var p *simPointer
	w.do(func() { p = w.pointer })
	if p == nil {
		return nil
	}
	err := w.host.Replica.PointTo(ctx, w.epoch.Number, p.base, p.increment)
	if errors.Is(err, replica.ErrDamaged) {
		w.RequestRepair(err)
	}
	if err == nil {
		w.do(func() { w.pointer, w.count.ReadBack = nil, p.base.TXID+1 })
	}
	return err
}

func (w *simWriter) copyBase(ctx context.Context) {
	for w.Status().NeedsBase && wait.Sleep(ctx, replica.ClaimPoll) {
		if w.Count().ReadBack > 0 && w.host.Replica.CopyBase(ctx, w.epoch.Number) == nil {
			w.do(func() { w.needsBase = false })
		}
	}
}

// countReplicated requires a running application's commit of every later primary. The caller holds world.mu.
func (w *simWriter) countReplicated(c *commit) {
	if w.writing() && w.app == w.p.Lease && !w.isOvertaken() && !w.replicated.includes(c) {
		w.replicated = c
	}
}

type stagedUpload struct {
	at   replica.Position
	head *commit
	data []byte
}

// stage returns the file that follows the uploaded one, if there is anything to upload. The caller holds world.mu.
func (b *boot) stage(uploaded uint64) stagedUpload {
	if b.staged.TXID > uploaded {
		return b.pending
	} else if b.stagedAt == b.wal {
		return stagedUpload{}
	}
	b.staged.TXID++
	b.stagedAt = b.wal
	const pageSize = 4096
	header, _ := (&ltx.Header{
		Version: ltx.Version, PageSize: pageSize, Commit: 1, MinTXID: ltx.TXID(b.staged.TXID), MaxTXID: ltx.TXID(b.staged.TXID), Timestamp: time.Now().UnixMilli(),
		WALOffset: 32, WALSize: b.wal.Frames * (pageSize + 24), WALSalt1: uint32(b.wal.Salt >> 32), WALSalt2: uint32(b.wal.Salt),
	}).MarshalBinary()
	read := b.db
	if b.misreads > 0 && read.head != nil {
		b.misreads--
		read.head = read.head.parent
	}
	b.pending = stagedUpload{b.staged, read.head, append(header, b.pageOf(read)...)}
	return b.pending
}

func (w *simWriter) Flush(patience time.Duration, changeEpoch func() error) error {
	w.mark(w.epoch)
	return w.FlushAgain(patience, changeEpoch)
}

// FlushAgain waits for the commits so far.
func (w *simWriter) FlushAgain(patience time.Duration, changeEpoch func() error) error {
	var wal dbfile.WALPosition
	w.do(func() { wal = w.wal })
	for began := time.Now(); time.Since(began) < patience; {
		var done bool
		w.do(func() { done = w.stagedAt.Includes(wal) && w.staged.TXID == w.count.Position() })
		if done {
			return nil
		}
		if w.Count().Closed && wait.Received(w.needsEpoch) {
			_ = changeEpoch() // it is asked for again
		}
		w.uploadNow.Send()
		if !wait.Sleep(w.powered, 100*time.Millisecond) {
			break
		}
	}
	return errors.New("the upload made no progress")
}
