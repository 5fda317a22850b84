package primary

import (
	"context"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/litestream"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// Writer is the file of a primary, its Litestream and its application. It decides nothing, so the simulator can replace it.
type Writer interface {
	PrepareWrites() error
	InPlace() error // fails if the file was moved or replaced
	// Check returns what keeps the primary from committing.
	Check(m *Monitor) error
	PinWAL(e *replica.Epoch, txid uint64, beforeResume func()) bool
	PrepareEpoch(e *replica.Epoch, txid uint64) error
	StageFirst(e *replica.Epoch, b *localfile.Base) (increment []byte, err error)
	CarryOver(b replica.Base, e *replica.Epoch) (increment []byte, err error)
	Heartbeat(m *Monitor) replica.Heartbeat
	// Replicate runs m's uploads and checks until ctx ends.
	Replicate(ctx context.Context, m *Monitor)
	// Secure returns once every earlier commit has been read back from the bucket, and m's epoch can be restored.
	Secure(ctx context.Context, m *Monitor) error
	StartLitestream() (*child.Process, error)
	SyncLitestream(ctx context.Context, upload bool) (txid uint64, err error)
	// Capture precedes Spawn, which has the application's writes pass Admit.
	Capture() shipping.Source
	Spawn() (*child.Process, error)
	// Flush gives up after patience without progress.
	Flush(patience time.Duration) error
	// These two follow Flush before a seal.
	LockOthers()
	FlushAgain(patience time.Duration) error
	Close()
	// These two follow Close.
	HasOtherWriter() bool
	CheckpointedRevision() int64 // of the file without its WAL
}

// WriterOpener is a host's disk that has a writer of its own, as the simulator's does.
type WriterOpener interface {
	OpenWriter(ctx context.Context, p *Primary) (Writer, error)
}

func (p *Primary) openWriter(ctx context.Context) (Writer, error) {
	if disk, ok := p.Disk.(WriterOpener); ok {
		return disk.OpenWriter(ctx, p)
	}
	return OpenLocalWriter(ctx, p)
}

// OpenLocalWriter opens the primary's file.
func OpenLocalWriter(ctx context.Context, p *Primary) (_ Writer, err error) {
	p.checkpointed, _ = dbfile.CheckpointedRevision(p.Path)
	p.DB, err = dbfile.Open(ctx, p.Path)
	return localWriter{p}, err
}

type localWriter struct{ *Primary }

func (w localWriter) PrepareWrites() error                    { return w.DB.PrepareWrites() }
func (localWriter) Check(m *Monitor) error                    { return m.checks.Result(m.check, 0, fitnessPoll) }
func (localWriter) Heartbeat(m *Monitor) replica.Heartbeat    { return m.heartbeat() }
func (localWriter) Replicate(ctx context.Context, m *Monitor) { m.replicate(ctx) }

func (localWriter) Secure(ctx context.Context, m *Monitor) error { return m.secure(ctx) }

func (w localWriter) InPlace() error {
	if !w.Dir.InPlace() {
		return fmt.Errorf("%s %w", w.Dir.Path(""), statedir.ErrLost)
	}
	w.checkOverwritten()
	_, err := w.DB.WAL()
	if err == nil && w.monitor != nil {
		err = w.monitor.files.inPlace()
	}
	return err
}

func (w localWriter) Spawn() (*child.Process, error) {
	spec := guard.Spec{Command: w.Exec, Terms: w.Lease.Terms(), Environ: w.Environ, Stdin: w.Stdin, Stdout: w.Stdout, Stderr: w.Stderr, Lock: w.Dir.Handle}
	if !w.Async {
		spec.Admit = w.Admit
	}
	guarded, err := w.startOrAdopt(spec)
	if err != nil {
		return nil, err
	}
	app := child.ForApplication(guarded)
	switch {
	case w.Async:
	case guarded.Ungated != nil:
		w.sender.Protect(shipping.Gate, fmt.Errorf("%w; allow that, or choose --async on every host", guarded.Ungated))
	default:
		w.sender.Protect(shipping.Gate, nil)
		go w.watchBypasses(guarded, app.Done())
	}
	if w.Precede != nil {
		go w.restrain(app)
	}
	return app, nil
}

// restrain keeps the application from taking the CPU time that its own lease needs.
func (w localWriter) restrain(app *child.Process) {
	const wakeUps = 20 // that a renewal may need
	stop := routine.Background(context.Background(), func(ctx context.Context) {
		if priority.Restrain(ctx, app.PID, w.FenceAfter/wakeUps) {
			w.Log.Warn("lowered the application's priority until it restarts, because its load endangered the lease: run fewer workers, or give holdfast CAP_SYS_NICE")
		}
	})
	<-app.Done()
	stop()
}

// StartLitestream starts Litestream for the monitor's epoch.
func (w localWriter) StartLitestream() (*child.Process, error) {
	spec := litestream.Spec{
		Path: w.Path, Dir: w.Dir, Access: w.Bucket, Keys: w.Keys, Epoch: w.monitor.Epoch.Number,
		Retention: w.Retention, Environ: w.Environ, Output: w.Stderr,
	}
	return spec.Start()
}

func (w localWriter) SyncLitestream(ctx context.Context, upload bool) (uint64, error) {
	return litestream.Sync(ctx, w.Dir, upload)
}

func (w localWriter) Close()               { w.DB.Close() }
func (w localWriter) HasOtherWriter() bool { return w.HasWriter() }

func (w localWriter) CheckpointedRevision() int64 {
	revision, _ := dbfile.CheckpointedRevision(w.Path)
	return revision
}
