// Package worker runs the tasks of effects in order, and cancels long ones when Postgres is stopped.
package worker

import (
	"context"
	"errors"
	"sync"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// ErrCancelled is the outcome of a long task that StopPostgres or fencing interrupts.
var ErrCancelled = errors.New("cancelled")

// Task is one effect in progress. Both steps are optional.
type Task struct {
	// Files runs in the worker: in the order of the effects, complete before the
	// next one's begins. An error answers the effect.
	Files func(ctx context.Context) error
	// Rest runs in a goroutine of its own after files.
	Rest func(ctx context.Context) cluster.Done
	// Long tasks (those that a StopPostgres ends) run one at a time, files too.
	Long  bool
	ID    uint64 // 0 if no answer is wanted
	Tell  func(cluster.Event)
	Order *EventOrder
}

// Queue runs tasks. Long ones belong to a generation; stop begins a new one.
type Queue struct {
	ctx context.Context
	wg  *sync.WaitGroup

	mu    sync.Mutex
	queue []queued
	wake  chan struct{}
	gen   *Generation
	long  chan struct{} // held by the long task that runs
}

type queued struct {
	t   Task
	gen *Generation
}

// Generation is the time between two StopPostgres.
type Generation struct {
	n    uint64
	ctx  context.Context
	end  context.CancelCauseFunc
	busy sync.WaitGroup // its long tasks, queued or running
}

// Wait returns when the generation's long tasks have ended.
func (g *Generation) Wait() { g.busy.Wait() }

// NewQueue returns a queue that works until ctx ends. Its goroutines count in wg.
func NewQueue(ctx context.Context, wg *sync.WaitGroup) *Queue {
	w := &Queue{ctx: ctx, wg: wg, wake: make(chan struct{}, 1), long: make(chan struct{}, 1)}
	w.gen = w.newGeneration(1)
	return w
}

func (w *Queue) newGeneration(n uint64) *Generation {
	g := &Generation{n: n}
	g.ctx, g.end = context.WithCancelCause(w.ctx)
	return g
}

// Add queues a task behind all others.
func (w *Queue) Add(t Task) {
	w.mu.Lock()
	if t.Long {
		w.gen.busy.Add(1)
	}
	w.queue = append(w.queue, queued{t, w.gen})
	w.mu.Unlock()
	wait.Signal(w.wake)
}

// Stop cancels all queued and running long tasks and returns their generation.
func (w *Queue) Stop() *Generation {
	w.mu.Lock()
	old := w.gen
	w.gen = w.newGeneration(old.n + 1)
	w.mu.Unlock()
	old.end(ErrCancelled)
	return old
}

// Run runs the tasks until the queue's context has ended and none is left.
func (w *Queue) Run() {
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
func (w *Queue) do(q queued) {
	ctx := w.ctx
	if q.t.Long {
		ctx = q.gen.ctx
	}
	if !q.t.Long {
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

func (w *Queue) files(ctx context.Context, t Task) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if t.Files == nil {
		return nil
	}
	return t.Files(ctx)
}

func (w *Queue) rest(ctx context.Context, t Task, done func()) {
	if t.Rest == nil {
		if done != nil {
			done()
		}
		t.answer(cluster.Done{OK: true})
		return
	}
	w.wg.Go(func() {
		d := t.Rest(ctx)
		if !d.OK && ctx.Err() != nil {
			d.Why = context.Cause(ctx).Error()
		}
		if done != nil {
			done()
		}
		t.answer(d)
	})
}

// answer reports the outcome if the effect has an ID.
func (t Task) answer(d cluster.Done) {
	if t.ID == 0 {
		return
	}
	d.ID = t.ID
	if d.Postgres == nil || t.Order == nil {
		t.Tell(d)
		return
	}
	t.Order.reportOutcome(func() { t.Tell(d) })
}

// EventOrder drops a poll result that is older than a reported outcome. Otherwise a promoted
// server could appear as a standby again.
type EventOrder struct {
	mu sync.Mutex
	n  uint64
}

// Begin returns a ticket for a poll.
func (o *EventOrder) Begin() uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.n
}

// ReportPoll runs tell unless an outcome was reported after the ticket was taken.
func (o *EventOrder) ReportPoll(ticket uint64, tell func()) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if ticket != o.n {
		return false
	}
	tell()
	return true
}

// reportOutcome runs tell and invalidates all tickets.
func (o *EventOrder) reportOutcome(tell func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.n++
	tell()
}

// ErrClosed cancels running operations when the agent stops.
var ErrClosed = errors.New("agent is stopping")
