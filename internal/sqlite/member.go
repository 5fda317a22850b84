package sqlite

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// member replicates one database of a directory. It is a primary without a lease or an
// application, and begins a new stream where a single file would begin a new epoch.
type member struct {
	*primary
	set  *fileSet
	name string
	stop func()

	busy    sync.Mutex // while Litestream or the stream changes
	current atomic.Pointer[monitor]

	// Guarded by set.mu.
	through   time.Time // every earlier commit is in one of its streams
	lost      time.Time // since when its file has not been in place
	suspended bool      // its replication has ended, because another file is at its path
}

// startMember opens a database and starts its Litestream. known is its entry in the catalog, if any.
func (s *fileSet) startMember(ctx context.Context, name string, known dbfile.Entry) (_ *member, err error) {
	parent := s.monitor.p
	if info, err := os.Lstat(parent.directory.memberFile(name).Path); err != nil {
		return nil, err
	} else if !info.Mode().IsRegular() || strings.ContainsAny(name, "?#%") {
		return nil, errors.New("it must be a regular file whose name has no ?, # or %")
	} else if known.Name == "" && dbfile.HasDeletedWAL(parent.directory.memberFile(name).Path) {
		return nil, errors.New("its -wal file was deleted while in use: restart the application")
	}
	n, err := parent.directory.openMember(name, s.monitor.epoch.Number)
	if err != nil {
		return nil, err
	}
	f := &member{primary: &primary{node: parent.node, database: n, lease: parent.lease, keeper: parent.keeper, wasLocked: parent.wasLocked}, set: s, name: name}
	f.replaceEpoch = f.changeStream
	defer func() {
		if err != nil {
			f.shut()
		}
	}()
	if err := n.carryOut(ctx, plan.Request{Event: plan.Lead}); err != nil {
		return nil, err
	}
	if f.writer, err = parent.disk.openWriter(ctx, f.primary); err != nil {
		f.writer = nil
		return nil, err
	}
	stream := streamOf(s.monitor.epoch.Database, name, known.Stream)
	if known.Epoch == s.monitor.epoch.Number && f.pinWAL(stream, known.TXID, func() {}) {
		f.dir.removeInspections(stream.Number)
		err = f.launchStream(newMonitor(f.primary, stream, known.TXID, s.verifiedEarlier(known)))
	} else if err = f.writer.prepareWrites(); err == nil {
		err = f.changeStream()
	}
	if err == nil {
		f.stop = background(context.WithoutCancel(ctx), f.supervise)
	}
	return f, err
}

func (f *member) launchStream(m *monitor) error {
	f.monitor, m.stop = m, background(context.Background(), m.replicate)
	f.current.Store(m)
	if err := f.writer.startLitestream(); err != nil {
		return fmt.Errorf("start Litestream: %w", err)
	}
	f.Log.Info("replicating", "stream", m.epoch.Number, "litestream_pid", f.litestream.pid)
	return nil
}

// changeStream begins with a snapshot, or with the base of a promoted file. The catalog names the old stream until that is in the bucket.
func (f *member) changeStream() error {
	old := f.monitor
	if old != nil {
		if err := f.checkReplaceable(); err != nil {
			return err
		}
	}
	number, err := f.set.monitor.p.db.NextStream()
	if err != nil {
		return err
	}
	f.leaving.Store(true)
	f.retry = time.After(2 * restartDelay) // in case a step fails
	f.killLitestream()
	stream := streamOf(f.set.monitor.epoch.Database, f.name, number)
	if err := f.writer.prepareEpoch(stream, 0); err != nil {
		return err
	}
	m := newMonitor(f.primary, stream, 0, nil)
	if old != nil {
		old.stop()
		f.set.retire(old.epoch.Number)
	} else {
		m.buildOn(f.set.bases[f.name])
	}
	f.leaving.Store(false)
	if err = f.launchStream(m); err == nil {
		f.retry = nil
	}
	return err
}

// supervise is the part of a primary's main loop that concerns Litestream.
func (f *member) supervise(ctx context.Context) {
	for repair := (<-chan time.Time)(nil); ; {
		var act func()
		select {
		case <-ctx.Done():
			return
		case <-f.litestream.done():
			act = f.litestreamExited
		case <-f.retry:
			act = f.retryLitestream
		case cause := <-f.monitor.stalled:
			act = func() { f.unstick(cause) }
		case <-f.monitor.damaged:
			act = func() { repair = time.After(f.repairDelay()) }
		case <-repair:
			act = func() { repair = f.tryRepair() }
		}
		f.busy.Lock()
		act()
		f.busy.Unlock()
	}
}

// halt ends the replication, and leaves the file open.
func (f *member) halt() {
	if f.stop != nil {
		f.stop()
	}
	f.busy.Lock()
	defer f.busy.Unlock()
	if f.killLitestream(); f.monitor != nil {
		f.monitor.stop()
	}
}

func (f *member) shut() {
	if f.halt(); f.writer != nil {
		f.writer.close()
	}
	f.dir.close()
}

// finish marks the file's end, and has its commits uploaded without delay.
func (f *member) finish() error {
	f.busy.Lock()
	defer f.busy.Unlock()
	f.monitor.update(func() { f.monitor.state = replica.Stopping })
	defer f.monitor.uploadNow.send()
	return f.markEnd()
}
