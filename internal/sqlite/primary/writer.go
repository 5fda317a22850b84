package primary

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/bypass"
	"github.com/holdfast-db/holdfast/internal/sqlite/capture"
	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/litestream"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/replicator"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// Writer is a primary's databases and the way to its application. The simulator replaces it.
// replicator.Set describes the methods that it has too.
type Writer interface {
	epochs
	progress
	upkeep
	stopping

	// Capture precedes Spawn, which has the application's writes pass Primary.Admit.
	Capture() shipping.Source
	Spawn() (*child.Process, error)
}

type epochs interface {
	PrepareWrites() error
	CanResume(e *replica.Epoch, txid uint64) bool
	Prepare(context.Context, replicator.Entry) error
	Enter()
	Start(auditPeriod time.Duration) (opened func() error, err error)
	Leave(continues bool)
}

type progress interface {
	Status() replicator.Status
	Count() replicator.Count
	Describe(*replica.Heartbeat)
	Secure(ctx context.Context, withFiles bool) error
	SawCommit() bool
}

type upkeep interface {
	Check() error
	InPlace() error
	NeedsEpoch() <-chan struct{}
	RequestRepair(cause error)
	Prune(ctx context.Context, cutoff time.Time) error
}

type stopping interface {
	Flush(patience time.Duration, changeEpoch func() error) error
	LockOthers()
	FlushAgain(patience time.Duration, changeEpoch func() error) error
	Halt()
	Close(grace time.Duration) replicator.Closed
}

// WriterOpener is a host's disk that has a writer of its own, as the simulator's does.
type WriterOpener interface {
	OpenWriter(context.Context, *Primary, replicator.Config) (Writer, error)
}

func (p *Primary) openWriter(ctx context.Context) (Writer, error) {
	h := p.host
	toMonitor := func(f func(m *monitor)) {
		if m := p.monitor.Load(); m != nil {
			f(m)
		}
	}
	config := replicator.Config{Host: h, Requests: &p.requests, Primary: replicator.Primary{
		IsSteady:   p.sender.IsSteady,
		IsPaused:   func() bool { return p.Lease.LastPause().Lasts() },
		IsStopping: func() bool { return p.monitor.Load().isStopping() },
		BucketErr:  func() error { return p.monitor.Load().claimError() },
		Changed:    func() { toMonitor(func(m *monitor) { m.beatNow.Send() }) },
		Stalled:    func() { toMonitor(func(m *monitor) { m.ageNow.Send() }) },
		Active:     p.sender.PollSoon,
	}}
	if disk, ok := h.Disk.(WriterOpener); ok {
		return disk.OpenWriter(ctx, p, config)
	}
	config.Litestream = &litestream.Child{
		Settings: litestream.Settings{Access: h.Bucket, Keys: h.Keys, Retention: h.Retention},
		Environ:  h.Environ, Output: h.Stderr, Log: h.Log, Lock: h.Dir.Handle,
	}
	return OpenLocalWriter(ctx, p, config)
}

// OpenLocalWriter opens the primary's files.
func OpenLocalWriter(ctx context.Context, p *Primary, config replicator.Config) (Writer, error) {
	set, err := replicator.Open(ctx, config)
	if err != nil {
		return nil, err
	}
	p.local = &localWriter{Set: set, primary: p, bypasses: make(chan bypass.Commit, bypassBacklog)}
	return p.local, nil
}

// localWriter is the Writer that ships.
type localWriter struct {
	*replicator.Set
	primary    *Primary
	capture    *capture.Files      // nil without --exec
	bypasses   chan bypass.Commit  // that the application may have made
	writeLocks []*dbfile.WriteLock // of a handover to a guest
}

// release follows Close and the sender's end, because closing a descriptor drops the locks of this process's connections.
func (w *localWriter) release() {
	w.capture.Close()
	for _, l := range w.writeLocks {
		l.Close()
	}
}

func (w *localWriter) Capture() shipping.Source {
	h := w.Host
	w.capture = capture.New(capture.Config{
		Root: h.Shown, Directory: h.Directory != nil, Tree: w.Tree(), IsBackupWrite: w.IsBackupWrite, Unreplicable: w.Unreplicable,
		Members: func() []string { return slices.Sorted(maps.Keys(w.Databases())) },
		Member:  w.Database, Active: w.TakeActive, Adopt: w.Adopt,
		Bypassed: func(c bypass.Commit) { routine.Offer(w.bypasses, c) },
		Cover:    func(gap error) { w.primary.sender.Protect(shipping.Coverage, gap) },
	})
	w.primary.captured.Store(w.capture)
	return w.capture
}

func (w *localWriter) Spawn() (*child.Process, error) {
	p, h := w.primary, w.Host
	spec := guard.Spec{Command: h.Exec, Terms: p.Lease.Terms(), Environ: h.Environ, Stdin: h.Stdin, Stdout: h.Stdout, Stderr: h.Stderr, Lock: h.Dir.Handle}
	if !h.Async {
		spec.Admit = p.Admit
	}
	guarded, err := p.startOrAdopt(spec)
	if err != nil {
		return nil, err
	}
	app := child.ForApplication(guarded)
	switch {
	case h.Async:
	case guarded.Ungated != nil:
		p.sender.Protect(shipping.Gate, fmt.Errorf("%w; allow that, or choose --async on every host", guarded.Ungated))
	default:
		p.sender.Protect(shipping.Gate, nil)
		go w.watchBypasses(guarded, app.Done())
	}
	if h.Precede != nil {
		go w.restrain(app)
	}
	return app, nil
}

// restrain keeps the application from taking the CPU time that its own lease needs.
func (w *localWriter) restrain(app *child.Process) {
	const wakeUps = 20 // that a renewal may need
	stop := routine.Background(context.Background(), func(ctx context.Context) {
		if priority.Restrain(ctx, app.PID, w.Host.FenceAfter/wakeUps) {
			w.Host.Log.Warn("lowered the application's priority until it restarts, because its load endangered the lease: run fewer workers, or give holdfast CAP_SYS_NICE")
		}
	})
	<-app.Done()
	stop()
}
