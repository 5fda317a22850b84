//go:build linux

package pgimport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Client runs the import commands through any member's agent. It holds no state, so a command can
// be interrupted and repeated.
type Client struct {
	Agent    admin.Client
	Progress func(step string) // may be called again with the same step
}

const (
	pollInterval = 50 * time.Millisecond
	// settleTimeout is how long a command waits for a failover or for an unreachable source.
	settleTimeout = 45 * time.Second
)

func (c Client) call(ctx context.Context, q Request) (r Reply, err error) {
	q.Version = state.FormatVersion
	err = c.Agent.Call(ctx, http.MethodPost, Path, q, &r)
	if err == nil && r.Failure != nil {
		err = r.Failure
	}
	return r, err
}

// await polls until done accepts a reply. It gives up after settleTimeout without an answer, or with
// a reply that stalled accepts.
func (c Client) await(ctx context.Context, done, stalled func(Reply) bool) (r Reply, err error) {
	for progressed := time.Now(); ; {
		next, err := c.call(ctx, Request{Op: OpProgress})
		if err == nil {
			r = next
			if r.Status.Step != "" {
				c.Progress(r.Status.Step)
			}
			if done(r) {
				return r, nil
			}
			if !stalled(r) {
				progressed = time.Now()
			}
			err = errors.New(cmp.Or(r.Status.Error, "the import is still in phase "+string(r.Status.Phase)))
		}
		if time.Since(progressed) > settleTimeout {
			return r, err
		}
		if !wait.Sleep(ctx, pollInterval) {
			return r, ctx.Err()
		}
	}
}

func never(Reply) bool      { return false }
func always(Reply) bool     { return true }
func hasError(r Reply) bool { return r.Status.Error != "" }

// Status returns the import as the primary sees it now.
func (c Client) Status(ctx context.Context) (Status, error) {
	r, err := c.call(ctx, Request{Op: OpStatus})
	return r.Status, err
}

// Check changes nothing.
func (c Client) Check(ctx context.Context, spec Spec) (*Report, error) {
	return c.check(ctx, Request{Op: OpCheck, Spec: spec})
}

// Start begins an import unless the report has obstacles. There is no report if the same import is
// already under way.
func (c Client) Start(ctx context.Context, spec Spec) (*Report, error) {
	return c.check(ctx, Request{Op: OpStart, Spec: spec})
}

// check repeats a request until its rehearsal, which can outlast any one request, has ended.
func (c Client) check(ctx context.Context, q Request) (*Report, error) {
	for q.Token = connect.NewID(); ; {
		r, err := c.call(ctx, q)
		if ctx.Err() != nil {
			_, _ = c.call(context.WithoutCancel(ctx), Request{Op: OpCancel, Token: q.Token}) // or the agent notices that nobody asks
		}
		if err != nil || r.Job.Token != q.Token {
			return r.Report, err
		}
		c.Progress(r.Status.Step)
	}
}

// Abort waits until the import is removed.
func (c Client) Abort(ctx context.Context, force bool) (Status, error) {
	if _, err := c.call(ctx, Request{Op: OpAbort, Force: force}); err != nil {
		return Status{}, err
	}
	r, err := c.await(ctx, func(r Reply) bool { return !r.Status.Phase.Active() }, hasError)
	if err != nil && ctx.Err() == nil {
		err = fmt.Errorf("the abort is not finished: %w. The agent keeps trying. If the source is gone for good, run `holdfast import abort --force`", err)
	}
	return r.Status, err
}

// Cutover is one run of `holdfast import cutover`.
type Cutover struct {
	Client
	AllowSuperusers []string // whose sessions may stay on the source
	AcceptLoss      []string // of LossNames

	token string
}

// NewCutover begins nothing yet.
func (c Client) NewCutover() Cutover { return Cutover{Client: c, token: connect.NewID()} }

// run waits for a job. An interruption cancels it, and still waits for its outcome.
func (c Cutover) run(ctx context.Context, q Request) (Reply, error) {
	q.Token, q.AllowSuperusers, q.AcceptLoss = c.token, c.AllowSuperusers, c.AcceptLoss
	if _, err := c.call(ctx, q); err != nil {
		if report.IsRefusal(err) {
			return Reply{}, err
		}
		// The job may have begun.
	}
	mine := func(r Reply) bool { return r.Job.Token == c.token && r.Job.Op == q.Op }
	over := func(r Reply) bool { return !mine(r) || !r.Job.Running }
	r, err := c.await(ctx, over, never)
	if ctx.Err() != nil {
		ctx = context.WithoutCancel(ctx)
		_, _ = c.call(ctx, Request{Op: OpCancel, Token: c.token}) // await reports an agent that is gone
		r, err = c.await(ctx, over, always)
	}
	switch {
	case err != nil:
		return Reply{Status: r.Status}, err
	case !mine(r):
		r.Job = Job{}
		return r, errors.New("the cutover was interrupted by a restart, a failover or another cutover")
	case r.Job.Failure != nil:
		return r, r.Job.Failure
	}
	return r, nil
}

// Verify compares the contents while the source takes writes. It returns the number of tables.
func (c Cutover) Verify(ctx context.Context) (int, error) {
	r, err := c.run(ctx, Request{Op: OpVerify})
	if err != nil {
		return 0, fmt.Errorf("%w. Writes to the source were not stopped", err)
	}
	return r.Job.Tables, nil
}

// Switch stops writes at the source and opens the target. An error says which side takes writes.
// The job is zero if the agent that ran it is gone.
func (c Cutover) Switch(ctx context.Context, timeout time.Duration) (Status, Job, error) {
	first, err := c.run(ctx, Request{Op: OpSwitch, Timeout: timeout})
	if err == nil {
		return first.Status, first.Job, nil
	}
	// A session that has claimed the state has settled a commit of unknown outcome.
	r, waitErr := c.await(context.WithoutCancel(ctx), func(r Reply) bool { return r.Settled && r.Status.Phase != state.PhaseCutover }, always)
	sourceOpen := waitErr == nil && r.Status.ReopenSQL == nil || first.Job.Reopened
	switch {
	case waitErr == nil && r.Status.Phase.Opened():
		return r.Status, Job{}, nil
	case sourceOpen:
		return r.Status, first.Job, fmt.Errorf("%w. The source accepts writes, and the target stays closed", err)
	}
	text := "Its outcome is unknown, and the source may be closed. The next primary opens one side: see `holdfast import status`"
	if r.Status.ReopenSQL == nil {
		r.Status.ReopenSQL = first.Status.ReopenSQL
	}
	if sql := r.Status.ReopenSQL; sql != nil {
		text += ". Only if the target stays closed, reopen the source by hand: " + strings.Join(sql, "; ") + ";"
	}
	return r.Status, first.Job, fmt.Errorf("%v. %s", err, text)
}

// AwaitCleanup waits until the slot and the publication are gone from the source.
func (c Client) AwaitCleanup(ctx context.Context) (Status, error) {
	r, err := c.await(ctx, func(r Reply) bool { return r.Status.Phase == state.PhaseDone }, always)
	return r.Status, err
}
