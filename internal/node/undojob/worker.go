package undojob

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/postgres/dbrestore"
	"github.com/holdfast-db/holdfast/internal/postgres/undo"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// host is the agent's message to its worker, which precedes the order.
type host struct {
	backup.Site
	AdminSocket string
	Nice        int
}

type worker struct {
	host
	order   Order
	consent chan struct{} // closed by the command's yes
	archive *archive.Archive
	members *members

	mu         sync.Mutex
	out        *json.Encoder
	reportedAt time.Time
	phase      string
}

var errStopped = undo.Refusal("the command was interrupted, and nothing was changed")

// Work carries out the order on its input, and gives up when that is closed.
func Work(ctx context.Context, input io.Reader, output io.Writer) error {
	in, w := json.NewDecoder(input), &worker{out: json.NewEncoder(output), consent: make(chan struct{})}
	if err := errors.Join(in.Decode(&w.host), in.Decode(&w.order)); err != nil {
		return fmt.Errorf("only the agent runs this command: %w", err)
	}
	priority.Renice(w.Nice) // a thread may have been starting when the agent did so
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		var yes bool
		if in.Decode(&yes) == nil && yes {
			close(w.consent)
			_ = in.Decode(&yes)
		}
		cancel(errStopped)
	}()
	last, err := w.run(ctx, cancel)
	isUnknown := errors.Is(err, undo.ErrUnknownOutcome) || errors.Is(err, dbrestore.ErrUnknownOutcome)
	if err != nil && ctx.Err() != nil && !isUnknown {
		last, err = event{}, context.Cause(ctx)
	}
	if err != nil {
		last.Error = errorOf(err)
	}
	return w.send(last)
}

func errorOf(err error) *Error {
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	_, refused := errors.AsType[undo.Refusal](err)
	return &Error{Text: err.Error(), Refused: refused, Kind: backup.KindOf(err)}
}

func (w *worker) send(e event) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.out.Encode(e)
}

// Write sends a part of the SQL for review.
func (w *worker) Write(p []byte) (int, error) { return len(p), w.send(event{Review: p}) }

// progress sends ten reports a second at most, apart from those of setPhase.
func (w *worker) progress(p archiveapi.Progress) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if p.Done == 0 && p.Phase != w.phase || time.Since(w.reportedAt) > time.Second/10 {
		w.phase, w.reportedAt = p.Phase, time.Now()
		_ = w.out.Encode(event{Progress: &p}) // without the agent, the input ends too
	}
}

func (w *worker) setPhase(phase string) { w.progress(archiveapi.Progress{Phase: phase}) }

// ask returns nil once the user has agreed.
func (w *worker) ask(ctx context.Context, plan Plan) error {
	if err := w.send(event{Question: &plan}); err != nil {
		return err
	}
	select {
	case <-w.consent:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (w *worker) run(ctx context.Context, fail context.CancelCauseFunc) (last event, err error) {
	if w.order.Version != version {
		return last, undo.Refusal("the members run different versions of holdfast: finish the upgrade first")
	}
	if w.members, err = connectMembers(ctx, w.host); err != nil {
		return last, err
	}
	defer w.members.close(ctx)
	go w.members.watchSpace(ctx, fail)
	w.setPhase("bringing the archive up to date") // after the lock, so that it has every earlier undo
	if err := w.members.flushArchive(ctx); err != nil {
		return last, err
	}
	w.Archive.AgeIdentity = w.order.AgeIdentity
	if w.archive, err = archive.Open(ctx, w.Archive, w.Cluster); err != nil {
		return last, err
	}
	if w.order.Undo != nil {
		return w.undo(ctx, *w.order.Undo)
	}
	return w.restoreDatabase(ctx, *w.order.Database)
}

func (w *worker) undo(ctx context.Context, q undo.Request) (last event, err error) {
	catalog, err := w.archive.Load(ctx, 0)
	if err != nil {
		return last, err
	}
	found, err := w.find(ctx, catalog, q)
	if err != nil {
		return last, err
	}
	u := undo.New(q, found, w.members.cluster, undo.Sources{Dir: w.members.dir, Progress: w.setPhase,
		Records: func(ctx context.Context, start, end xlog.LSN, visit func(xlog.Record) bool) error {
			return restore.Records(ctx, catalog, start, end, w.progress, visit)
		},
		Restore: func(ctx context.Context, stop xlog.LSN, omit func(database, file uint32) bool) (undo.Copy, error) {
			return w.restoreCopy(ctx, archiveapi.Target{LSN: stop}, omit)
		}})
	defer u.Close(ctx)
	if err := u.Prepare(ctx); err != nil {
		return last, err
	}
	plan, err := w.check(ctx, u)
	if err != nil {
		return last, err
	}
	if err := w.ask(ctx, Plan{Undo: &plan}); err != nil {
		return last, err
	}
	plan, err = u.Apply(ctx)
	if plan.UndoXID != 0 {
		last.Notice = fmt.Sprintf("`holdfast undo` has taken back %s in %s, as transaction %d", plan.Subject(), plan.Database, plan.UndoXID)
		if !plan.Complete {
			last.Notice += ", but only in part"
		}
	}
	last.Outcome = &Plan{Undo: &plan}
	return last, err
}

// find reads the WAL since each backup, the newest first, as far as there is no gap.
func (w *worker) find(ctx context.Context, c *archive.Catalog, q undo.Request) (found undo.Found, err error) {
	finder, limit := undo.NewFinder(q), c.WAL.End
	err = fmt.Errorf("%w leads to the present: take one with `holdfast backup create`", archive.ErrNoBackup)
	for _, b := range slices.Backward(c.Backups) {
		if end, _ := c.WAL.Reach(b.BeginLSN); !c.OnTimeline(b) || end < c.WAL.End || b.BeginLSN >= limit {
			continue
		}
		finder.Begin(b.BeginLSN)
		readErr := restore.Records(ctx, c, b.BeginLSN, c.WAL.End, w.progress, func(r xlog.Record) bool {
			finder.Add(r)
			return r.End < limit || finder.InUndo()
		})
		if readErr != nil {
			return found, readErr
		}
		if found, err = finder.Result(); err == nil {
			break
		}
		limit = b.BeginLSN
	}
	return found, err
}

func (w *worker) check(ctx context.Context, u *undo.Undo) (undo.Plan, error) {
	if !w.order.Review {
		return u.Check(ctx, nil)
	}
	review := bufio.NewWriterSize(w, 256<<10)
	plan, err := u.Check(ctx, review)
	return plan, errors.Join(err, review.Flush())
}

func (w *worker) restoreDatabase(ctx context.Context, q dbrestore.Request) (last event, err error) {
	r := dbrestore.New(q, w.members.cluster, dbrestore.Sources{Dir: w.members.dir, Progress: w.setPhase, Primary: w.members.primary, OnStandbys: w.members.onStandbys,
		Restore: func(ctx context.Context, omit func(database, file uint32) bool) (undo.Copy, error) {
			return w.restoreCopy(ctx, w.order.Target, omit)
		},
		SequenceLogs: func(ctx context.Context) (xlog.SequenceLogs, error) {
			at, err := restore.Locate(ctx, w.archive, restore.Options{Target: w.order.Target})
			if err != nil {
				return nil, err
			}
			return restore.SequencesAfter(ctx, w.archive, at, w.progress)
		}})
	defer r.Close(ctx)
	plan, err := r.Prepare(ctx)
	if err != nil {
		return last, err
	}
	if err := w.members.checkSpace(ctx, plan.Bytes); err != nil {
		return last, err
	}
	if err := w.ask(ctx, Plan{Database: &plan}); err != nil {
		return last, err
	}
	if plan, err = r.Apply(ctx); err != nil {
		return last, err
	}
	if q.As == "" {
		last.Notice = fmt.Sprintf("`holdfast database restore` has taken the database %s back to %s", plan.Database, w.order.Target)
	}
	last.Outcome = &Plan{Database: &plan}
	return last, nil
}
