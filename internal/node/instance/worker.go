package instance

import (
	"context"
	"errors"
	"sync"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// errCancelled is the outcome of a long task that StopPostgres or fencing interrupts.
var errCancelled = errors.New("cancelled")

// task is one effect in progress. Both steps are optional.
type task struct {
	// files runs in the worker: in the order of the effects, complete before the
	// next one's begins. An error answers the effect.
	files func(ctx context.Context) error
	// rest runs in a goroutine of its own after files.
	rest func(ctx context.Context) cluster.Done
	// long tasks (those that a StopPostgres ends) run one at a time, files too.
	long  bool
	id    uint64 // 0 if no answer is wanted
	tell  func(cluster.Event)
	order *eventOrder
}

// worker runs tasks. Long ones belong to a generation; stop begins a new one.
type worker struct {
	ctx context.Context
	wg  *sync.WaitGroup

	mu    sync.Mutex
	queue []queued
	wake  chan struct{}
	gen   *generation
	long  chan struct{} // held by the long task that runs
}

type queued struct {
	t   task
	gen *generation
}

// generation is the time between two StopPostgres.
type generation struct {
	n    uint64
	ctx  context.Context
	end  context.CancelCauseFunc
	busy sync.WaitGroup // its long tasks, queued or running
}

// wait returns when the generation's long tasks have ended.
func (g *generation) wait() { g.busy.Wait() }

func newWorker(ctx context.Context, wg *sync.WaitGroup) *worker {
	w := &worker{ctx: ctx, wg: wg, wake: make(chan struct{}, 1), long: make(chan struct{}, 1)}
	w.gen = w.newGeneration(1)
	return w
}

func (w *worker) newGeneration(n uint64) *generation {
	g := &generation{n: n}
	g.ctx, g.end = context.WithCancelCause(w.ctx)
	return g
}

// add queues a task behind all others.
func (w *worker) add(t task) {
	w.mu.Lock()
	if t.long {
		w.gen.busy.Add(1)
	}
	w.queue = append(w.queue, queued{t, w.gen})
	w.mu.Unlock()
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// stop cancels all queued and running long tasks and returns their generation.
func (w *worker) stop() *generation {
	w.mu.Lock()
	old := w.gen
	w.gen = w.newGeneration(old.n + 1)
	w.mu.Unlock()
	old.end(errCancelled)
	return old
}

func (w *worker) run() {
	for {
		w.mu.Lock()
		var q queued
		ok := len(w.queue) > 0
		if ok {
			q, w.queue = w.queue[0], w.queue[1:]
		}
		w.mu.Unlock()
		switch {
		case ok:
			w.do(q)
		case w.ctx.Err() != nil:
			return
		default:
			select {
			case <-w.wake:
			case <-w.ctx.Done():
			}
		}
	}
}

// do runs a task's files step and starts the rest. A long task first waits for the previous
// long task.
func (w *worker) do(q queued) {
	ctx := w.ctx
	if q.t.long {
		ctx = q.gen.ctx
	}
	if !q.t.long {
		if err := w.files(ctx, q.t); err != nil {
			q.t.answer(cluster.Done{Why: err.Error()})
			return
		}
		w.rest(ctx, q.t, nil)
		return
	}
	select {
	case w.long <- struct{}{}:
	case <-ctx.Done():
		q.gen.busy.Done()
		q.t.answer(cluster.Done{Why: context.Cause(ctx).Error()})
		return
	}
	done := func() { <-w.long; q.gen.busy.Done() }
	if err := w.files(ctx, q.t); err != nil {
		done()
		q.t.answer(cluster.Done{Why: err.Error()})
		return
	}
	w.rest(ctx, q.t, done)
}

func (w *worker) files(ctx context.Context, t task) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if t.files == nil {
		return nil
	}
	return t.files(ctx)
}

func (w *worker) rest(ctx context.Context, t task, done func()) {
	if t.rest == nil {
		if done != nil {
			done()
		}
		t.answer(cluster.Done{OK: true})
		return
	}
	w.wg.Add(1)
	go func() {
		defer w.wg.Done()
		d := t.rest(ctx)
		if !d.OK && ctx.Err() != nil {
			d.Why = context.Cause(ctx).Error()
		}
		if done != nil {
			done()
		}
		t.answer(d)
	}()
}

// answer reports the outcome if the effect has an ID.
func (t task) answer(d cluster.Done) {
	if t.id == 0 {
		return
	}
	d.ID = t.id
	if d.Postgres == nil || t.order == nil {
		t.tell(d)
		return
	}
	t.order.reportOutcome(func() { t.tell(d) })
}

// eventOrder drops a poll result that is older than a reported outcome. Otherwise a promoted
// server could appear as a standby again.
type eventOrder struct {
	mu sync.Mutex
	n  uint64
}

// begin returns a ticket for a poll.
func (o *eventOrder) begin() uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.n
}

// reportPoll runs tell unless an outcome was reported after the ticket was taken.
func (o *eventOrder) reportPoll(ticket uint64, tell func()) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if ticket != o.n {
		return false
	}
	tell()
	return true
}

// reportOutcome runs tell and invalidates all tickets.
func (o *eventOrder) reportOutcome(tell func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.n++
	tell()
}

// errClosed cancels running operations when the agent stops.
var errClosed = errors.New("agent is stopping")
