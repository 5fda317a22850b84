//go:build linux

package pgimport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/check"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// requestTimeout is shorter than the admin client's.
const requestTimeout = 55 * time.Second

// MaxJobs bounds Spec.Jobs.
const MaxJobs = 64

// Serve answers a request, or forwards it to the primary.
func (r *Runner) Serve(ctx context.Context, q Request) Reply {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	reply, err := r.route(ctx, q)
	if err != nil {
		reply.Failure = report.FailureOf(err)
	}
	return reply
}

var errNoPrimary = errors.New("the cluster has no primary that accepts writes: see `holdfast status`")

func (r *Runner) route(ctx context.Context, q Request) (reply Reply, err error) {
	v := r.host.View()
	primaryElsewhere := v.Primary != r.host.Self && v.Primary != ""
	switch {
	case q.Version != state.FormatVersion:
		return reply, report.Refuse("the agent on %s and this command have different versions: upgrade holdfast", r.host.Self)
	case q.Op == OpProbe && q.Needs != nil:
		return Reply{Member: check.ProbeMember(ctx, r.local, *q.Needs)}, nil
	case q.Op == OpKey:
		return r.serveKey(q)
	case primaryElsewhere && !q.Forwarded:
		q.Forwarded = true
		if reply, err = r.host.Ask(ctx, v.Primary, q); err != nil {
			err = fmt.Errorf("ask primary %s: %w", v.Primary, err)
		}
		return reply, err
	case !v.Open:
		return reply, errNoPrimary
	}
	switch q.Op {
	case OpCheck, OpStart:
		reply.Report, err = r.start(ctx, q)
		if pending, ok := errors.AsType[*checkPending](err); ok {
			reply.Job, reply.Status = Job{Op: OpCheck, Token: q.Token, Running: true}, Status{Step: pending.step}
			return reply, nil
		}
	case OpVerify, OpSwitch:
		err = r.submit(ctx, q)
	case OpCancel:
		r.cancel(q.Token)
		r.dropCheck(func(c *checkJob) bool { return c.token == q.Token })
	case OpAbort:
		err = r.abort(ctx, q.Force)
	case OpStatus, OpProgress:
	default:
		err = report.Refuse("unknown operation %q: upgrade holdfast on %s", q.Op, r.host.Self)
	}
	if err != nil || q.Op == OpCheck {
		return reply, err
	}
	r.mu.Lock()
	reply.Job = r.job // before the status, so that a finished job never comes with an older phase
	reply.Settled = r.attempt != nil && !r.job.Running
	r.mu.Unlock()
	reply.Status, err = r.status(ctx, q.Op == OpStatus)
	return reply, err
}

func (r *Runner) readState(ctx context.Context) (state.State, error) {
	st, err := state.OpenStore(ctx, r.local)
	if err != nil {
		return state.State{}, err
	}
	st.Close()
	return st.State(), nil
}

// rewrite changes the state while no session runs.
func (r *Runner) rewrite(ctx context.Context, change func(state.State) (state.State, error)) error {
	if err := wait.Until(ctx, watchInterval/4, func() bool {
		r.control.Lock()
		defer r.control.Unlock()
		return r.ctx != nil
	}); err != nil {
		return errNoPrimary
	}
	r.control.Lock()
	defer r.control.Unlock()
	r.stopWorker()
	defer r.startWorker()
	st, err := state.OpenStore(ctx, r.local)
	if err != nil {
		return err
	}
	defer st.Close()
	if err := st.Claim(ctx); err != nil {
		return err
	}
	next, err := change(st.State())
	if err != nil {
		return err
	}
	return st.Update(ctx, func(s *state.State) { *s = next })
}

func refuseInProgress(st state.State) error {
	return report.Refuse("the import of %s into database %s is in phase %s: finish or abort it first", st.Source, st.Database, st.Phase)
}

func (r *Runner) start(ctx context.Context, q Request) (*report.Report, error) {
	spec := q.Spec
	spec.ExcludeSchemas = slices.Compact(slices.Sorted(slices.Values(spec.ExcludeSchemas)))
	spec.Database = cmp.Or(spec.Database, spec.Source.Params["dbname"])
	spec.Jobs = min(spec.Jobs, MaxJobs)
	if spec.Jobs <= 0 {
		spec.Jobs = min(max(runtime.NumCPU(), 2), 4)
	}
	switch st, err := r.readState(ctx); {
	case err != nil:
		return nil, err
	case spec.Source.Params == nil:
		return nil, report.Refuse("the request names no source")
	case st.Phase.Active() && q.Op == OpCheck:
		return nil, refuseInProgress(st)
	case st.Phase.Active():
		return nil, r.repeatStart(ctx, st, spec)
	}
	return r.checkAndBegin(ctx, q, spec)
}

// repeatStart accepts a repeated start, which may bring a new address or password for the same source.
func (r *Runner) repeatStart(ctx context.Context, st state.State, spec state.Spec) error {
	sameOptions := spec.Database == st.Database && spec.Offline == st.Offline && slices.Equal(spec.ExcludeSchemas, st.ExcludeSchemas)
	if !sameOptions || spec.Source.Params["user"] != st.Source.Params["user"] {
		return refuseInProgress(st)
	}
	stored, _ := r.unseal(ctx, st) // a lost key makes the credentials differ
	if !reflect.DeepEqual(spec.Source, stored) {
		src, err := r.local.OpenSource(ctx, spec.Source, "holdfast_import_check")
		if err != nil {
			return err
		}
		defer src.Close()
		src.Identity = st.Identity
		c, err := src.ConnectPastFence(ctx)
		pgsql.Close(c)
		if errors.Is(err, connect.ErrOtherSource) {
			return refuseInProgress(st)
		} else if err != nil {
			return err
		}
		source, sealed, err := r.seal(ctx, spec.Source)
		if err != nil {
			return err
		}
		if err := r.rewrite(ctx, func(now state.State) (state.State, error) {
			if now.ID == st.ID && now.Phase.Active() {
				now.Source, now.Sealed = source, sealed
			}
			return now, nil
		}); err != nil {
			return err
		}
	}
	if st.Phase == state.PhaseAborting || st.Phase == state.PhaseCleanup {
		return refuseInProgress(st)
	}
	return nil
}

func (r *Runner) abort(ctx context.Context, force bool) error {
	st, err := r.readState(ctx)
	nothingToAbort := st.Phase == state.PhaseNone || st.Phase == state.PhaseAborted
	if err != nil || nothingToAbort {
		return err
	}
	if _, err := st.AfterAbort(force); err != nil {
		return err
	}
	return r.rewrite(ctx, func(st state.State) (state.State, error) { return st.AfterAbort(force) })
}

// job is a request that the session runs in the background.
type job struct {
	Request
	accepted chan struct{}
}

// acceptTimeout covers a session that is starting.
const acceptTimeout = 15 * time.Second

func (r *Runner) submit(ctx context.Context, q Request) error {
	st, err := r.knownState(ctx)
	if err != nil {
		return err
	}
	if st.Phase != st.WaitingPhase() {
		return report.Refuse("a cutover cannot begin in phase %s: see `holdfast import status`", st.Phase)
	}
	r.mu.Lock()
	running := r.job
	r.mu.Unlock()
	eitherSwitches := running.Op == OpSwitch || q.Op == OpSwitch
	if running.Running && eitherSwitches {
		return report.Refuse("another cutover is running: see `holdfast import status`")
	}
	r.cancel(running.Token) // a verification whose client may have exited
	j := job{q, make(chan struct{})}
	select {
	case r.jobs <- j:
		<-j.accepted
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(acceptTimeout):
		return report.Refuse("the import is not ready for a cutover: see `holdfast import status`")
	}
}

func (r *Runner) cancel(token string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.job.Running && r.job.Token == token {
		r.cancelJob()
	}
}

// orInterrupted replaces an error that the end of ctx may have caused. A Failure is kept.
func orInterrupted(ctx context.Context, err error) error {
	interrupted := err != nil && ctx.Err() != nil
	if _, verdict := errors.AsType[*report.Failure](err); verdict || !interrupted {
		return err
	}
	return fmt.Errorf("the cutover was interrupted: %w", context.Cause(ctx))
}

func (a *attempt) runJob(ctx context.Context, j job) {
	r := a.runner
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	result := Job{Op: j.Op, Token: j.Token, Running: true}
	r.mu.Lock()
	r.job, r.cancelJob = result, cancel
	r.mu.Unlock()
	close(j.accepted)

	var err error
	if j.Op == OpVerify {
		err = a.verify(ctx, j.Request, &result)
	} else {
		err = a.switchOver(ctx, j.Request, &result)
	}
	err = orInterrupted(ctx, err)
	result.Running, result.Failure = false, report.FailureOf(err)
	if err != nil {
		r.host.Log.Warn("import cutover failed", "error", err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.job, r.step = result, ""
}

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
func (r *Runner) awaitCheck(ctx context.Context, token string, spec state.Spec) (check.Result, error) {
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
		return check.Result{}, context.Cause(ctx)
	case <-time.After(checkPoll):
		return check.Result{}, &checkPending{step}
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
