//go:build linux

package pgimport

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/check"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
)

// checkJob is a check that runs in the background, because its rehearsal can outlast a request.
// The client repeats its request until there is a report.
type checkJob struct {
	token  string
	cancel context.CancelFunc
	asked  atomic.Int64 // when, in Unix nanoseconds
	step   atomic.Pointer[string]

	done   chan struct{} // closed once the fields below are set
	result check.Result
	err    error
}

const (
	checkPoll = time.Second
	// abandonTimeout is how long a check goes on after its command was killed.
	abandonTimeout = 15 * time.Second
)

func (c *checkJob) abandoned() bool { return time.Since(time.Unix(0, c.asked.Load())) > abandonTimeout }

// checkPending means that the client should ask again.
type checkPending struct{ step string }

func (e *checkPending) Error() string { return e.step }

// awaitCheck returns the result of the check with this token, and begins it if no other runs.
// Older clients send no token, and wait in a single request.
func (r *Runner) awaitCheck(ctx context.Context, token string, spec state.Spec) (check.Result, error) {
	oldClient := token == ""
	if oldClient {
		token = connect.NewID()
		defer r.dropCheck(func(c *checkJob) bool { return c.token == token })
	}
	for {
		c := r.joinCheck(ctx, token, spec)
		step, done := "waiting for another check", chan struct{}(nil)
		if c.token == token {
			c.asked.Store(time.Now().UnixNano())
			step, done = *c.step.Load(), c.done
		}
		select {
		case <-done:
			r.dropCheck(func(now *checkJob) bool { return now == c })
			return c.result, c.err
		case <-ctx.Done():
			return check.Result{}, errors.New("the check takes longer than this version of the command can wait: upgrade holdfast on this host")
		case <-time.After(checkPoll):
		}
		if !oldClient {
			return check.Result{}, &checkPending{step}
		}
	}
}

func (r *Runner) joinCheck(ctx context.Context, token string, spec state.Spec) *checkJob {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.check != nil {
		return r.check
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	c := &checkJob{token: token, cancel: cancel, done: make(chan struct{})}
	c.asked.Store(time.Now().UnixNano())
	c.step.Store(new("examining the source and the members"))
	r.check = c
	go func() {
		defer close(c.done)
		c.result, c.err = check.Run(ctx, r.local, spec, r.probeMembers, func(step string) { c.step.Store(new("rehearsal: " + step)) })
	}()
	return c
}

// dropCheck ends the check if it matches, and waits until its scratch server is gone.
func (r *Runner) dropCheck(matches func(*checkJob) bool) {
	r.mu.Lock()
	c := r.check
	r.mu.Unlock()
	if c == nil || !matches(c) {
		return
	}
	c.cancel()
	<-c.done
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.check == c {
		r.check = nil
	}
}

func (r *Runner) probeMembers(ctx context.Context, needs check.Needs) map[string]check.MemberFacts {
	members := map[string]check.MemberFacts{}
	var mu sync.Mutex
	var all sync.WaitGroup
	for _, name := range r.host.View().DataMembers {
		all.Go(func() {
			var m check.MemberFacts
			if name == r.host.Self {
				m = check.ProbeMember(ctx, r.local, needs)
			} else if reply, err := r.host.Ask(ctx, name, Request{Version: state.FormatVersion, Op: OpProbe, Needs: &needs}); err != nil {
				m.Error = err.Error()
			} else {
				m = reply.Member
				if reply.Failure != nil {
					m.Error = reply.Failure.Text
				}
			}
			mu.Lock()
			defer mu.Unlock()
			members[name] = m
		})
	}
	all.Wait()
	return members
}
