package maintenance

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// rollbackRequestTimeout bounds the search for a target, which may read much WAL.
	rollbackRequestTimeout = time.Hour
	// rollbackStall is how long the command waits for a cluster that does not change.
	rollbackStall = 3 * time.Minute
	// restoreSilence is how long a member whose copy is needed may be unreachable.
	restoreSilence = 30 * time.Second
)

// Rollback is the client's side of a rollback. The agents carry it out.
type Rollback struct {
	Agent    admin.Client
	Progress io.Writer
}

// Ask sends one request.
func (b Rollback) Ask(ctx context.Context, q api.RollbackRequest) (r api.RollbackReply, err error) {
	b.Agent.CommandTimeout = rollbackRequestTimeout
	switch err := b.Agent.Call(ctx, http.MethodPost, api.PathRollback, q, &r); {
	case err != nil:
		return r, err
	case r.Unknown:
		return r, errors.New(r.Error)
	case r.Kind != "":
		return r, &backup.RestoreError{Kind: r.Kind, Text: r.Error}
	case r.Error != "":
		return r, &admin.RefusedError{Reason: r.Error}
	}
	return r, nil
}

// Restore has every member restore q.Location, and waits until those have ended that can. It fails
// if one whose copy is needed has none.
func (b Rollback) Restore(ctx context.Context, q api.RollbackRequest, progress archive.ProgressFunc) ([]api.RollbackMember, error) {
	q.Op, q.Attempt = api.RollbackRestore, rand.Text()
	for heardAt := time.Now(); ctx.Err() == nil; wait.Sleep(ctx, 2*pollInterval) {
		r, err := b.Ask(ctx, q)
		slowest, failed := summarizeRestores(r.Members)
		if failed != nil {
			err = &backup.RestoreError{Kind: failed.Kind, Text: fmt.Sprintf("%s cannot restore a copy: %s", failed.Node, failed.Error)}
		}
		switch {
		case failed != nil && !failed.Unreachable, err != nil && time.Since(heardAt) > restoreSilence:
			return nil, err
		case err != nil: // an agent restarts, or another member takes its place
		case slowest == nil:
			return r.Members, nil
		default:
			heardAt = time.Now()
			p := *slowest.Progress
			p.Phase += " on " + slowest.Node
			progress(p)
		}
	}
	return nil, ctx.Err()
}

// summarizeRestores returns the first member that still restores, and a needed one that has failed.
func summarizeRestores(members []api.RollbackMember) (running, failed *api.RollbackMember) {
	for i, m := range members {
		if m.Progress != nil && running == nil {
			running = &members[i]
		}
		if m.Needed && m.Error != "" && (failed == nil || failed.Unreachable) {
			failed = &members[i]
		}
	}
	return running, failed
}

// Follow waits until the rollback that began at version since has ended, and a primary accepts writes.
func (b Rollback) Follow(ctx context.Context, since uint64) (api.Status, error) {
	var told, detail string
	for changedAt := time.Now(); wait.Sleep(ctx, pollInterval); {
		s, err := b.Agent.Status(ctx)
		step := told
		switch last := s.Rollback; {
		case err != nil: // the agent restarts to install its copy
			detail = err.Error()
		case last == nil || last.Since < since:
		case last.Since > since:
			return s, errors.New("another rollback has begun since: see `holdfast status`")
		case last.Active():
			step = last.Activity()
		case s.Open && last.Phase == cluster.RollbackAbandoned:
			return s, fmt.Errorf("the rollback was abandoned, and %s accepts writes on the old state. The reason: %s. To try again, run the same command", s.Primary, last.Reason)
		case s.Open:
			return s, nil
		case last.Phase == cluster.RollbackAbandoned:
			step = "reopening the old state"
		}
		if len(s.Waiting) > 0 {
			detail = s.Waiting[len(s.Waiting)-1]
		}
		if step != told {
			fmt.Fprintf(b.Progress, "  %s\n", step)
			told, changedAt = step, time.Now()
		}
		if time.Since(changedAt) > rollbackStall {
			return s, fmt.Errorf("the rollback has not ended (%s): see `holdfast status`, then run the command again", detail)
		}
	}
	return api.Status{}, ctx.Err()
}

// AwaitArchive waits until the archive has the new history. Until then, a restore gives the old one.
func (b Rollback) AwaitArchive(ctx context.Context) error {
	return wait.Retry(ctx, time.Minute, 5*pollInterval, func() error {
		out, err := b.Agent.Backup(ctx, backup.Request{Op: backup.OpFlush})
		if err == nil && out.Error != "" {
			err = errors.New(out.Error)
		}
		return err
	})
}
