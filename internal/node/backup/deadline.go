package backup

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// A job may take as long as its size requires, but it must keep moving.

const (
	workerSilence = 15 * time.Second
	minStall      = 2 * time.Minute
	maxStall      = 10 * time.Minute
)

// stallLimit is how long a job with this period may stand still. A period of 0 means on request only.
func stallLimit(period time.Duration) time.Duration {
	if period == 0 {
		return maxStall
	}
	return min(max(period, minStall), maxStall)
}

// deadline follows one kind of scheduled job from outside the goroutine that runs it.
type deadline struct {
	due    time.Time // zero if no job is expected
	moved  time.Time // when the job last made progress
	period time.Duration
}

// overdue says why the job needs attention, or returns "". It leaves the time to end a stalled
// job and to begin it again on another member.
func (d deadline) overdue(now time.Time) string {
	late, still := now.Sub(d.due), now.Sub(timemath.Later(d.due, d.moved))
	switch {
	case d.due.IsZero():
		return ""
	case still > 2*stallLimit(d.period):
		return fmt.Sprintf("is %s overdue, and has made no progress for %s", late.Round(time.Minute), still.Round(time.Minute))
	case late > max(d.period, 24*time.Hour):
		return fmt.Sprintf("is %s overdue, and has not finished", late.Round(time.Minute))
	}
	return ""
}

// jobNames has the scheduled jobs by the alarm that tells of them.
var jobNames = map[alarm.Kind]string{alarm.BackupFailed: "the base backup", alarm.BackupVerifyFailed: "the verification", alarm.ArchiveCopyFailing: "the update of the copy"}

// expect says when a job is due. One that was due earlier keeps its time until expect gets a later one.
func (t *term) expect(job alarm.Kind, due time.Time, period time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	d, now := t.deadlines[job], time.Now()
	switch {
	case due.IsZero() || due.After(now):
		d.due = due
	case d.due.IsZero() || d.due.After(now) || d.due.Before(due):
		d.due = now
	}
	d.period = period
	t.deadlines[job] = d
}

func (t *term) noteProgress(job alarm.Kind) {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := t.deadlines[job]
	d.moved = time.Now()
	t.deadlines[job] = d
}

// delegate tries a job on each of the nodes, until one finishes it.
func (t *term) delegate(ctx context.Context, nodes []cluster.NodeID, req Request) (out Response, err error) {
	s := t.service
	req.URL, req.Stored = s.Status().URL, t.shipping().Stored
	for _, node := range nodes {
		s.Log.Info("starting archive job", "job", req.Op, "node", node)
		if out, err = t.runOn(ctx, node, req); err == nil || ctx.Err() != nil {
			break
		}
		s.Log.Warn("archive job failed", "job", req.Op, "node", node, "error", err)
	}
	return out, err
}

// runOn runs a job on one member. It gives up if the member goes silent or the job stands still,
// and does not wait for a job that cannot be ended, as on a disk that hangs.
func (t *term) runOn(ctx context.Context, node cluster.NodeID, req Request) (Response, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var out Response
	var err error
	returned := errors.New("the job has ended")
	go func() {
		out, err = t.service.call(ctx, node, req)
		cancel(returned)
	}()
	cancel(t.follow(ctx, node, req.Op))
	if cause := context.Cause(ctx); !errors.Is(cause, returned) {
		return Response{}, cause
	}
	return out, err
}

// follow watches a member's job until ctx ends, or returns why the job must be given up.
func (t *term) follow(ctx context.Context, node cluster.NodeID, op api.BackupOp) error {
	kind, limit := alarm.BackupVerifyFailed, stallLimit(t.settings.policy.VerifyEvery)
	if op == OpBackup {
		kind, limit = alarm.BackupFailed, stallLimit(t.settings.policy.BackupEvery)
		defer t.requests.setJob(nil)
	}
	var last api.BackupJob
	for heard, moved := time.Now(), time.Now(); wait.Sleep(ctx, tickInterval/2); {
		st, err := t.service.statusOf(ctx, node)
		if err != nil && time.Since(heard) > workerSilence {
			return errors.New(string(node) + " stopped answering")
		} else if err != nil {
			continue
		}
		heard = time.Now()
		job := runningJob(st, op)
		if op == OpBackup {
			t.requests.setJob(job)
		}
		if job != nil && movedSince(*job, last) {
			last, moved = *job, heard
			t.noteProgress(kind)
		} else if heard.Sub(moved) > limit {
			return fmt.Errorf("it made no progress on %s for %s (last step: %s)", node, limit, last.Phase)
		}
	}
	return nil
}
