//go:build linux

package pgimport

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
)

// check is an examination that runs in the background, because its rehearsal can outlast a request.
// The client repeats its request until there is a report.
type check struct {
	token  string
	cancel context.CancelFunc
	asked  atomic.Int64 // when, in Unix nanoseconds
	step   atomic.Pointer[string]

	done   chan struct{} // closed once the fields below are set
	facts  facts
	report Report
	err    error
}

const (
	checkPoll = time.Second
	// checkPatience is how long a check goes on after its command was killed.
	checkPatience = 15 * time.Second
)

func (c *check) abandoned() bool { return time.Since(time.Unix(0, c.asked.Load())) > checkPatience }

// checkPending means that the client should ask again.
type checkPending struct{ step string }

func (e *checkPending) Error() string { return e.step }

// awaitCheck returns the result of the check with this token, and begins it if no other runs.
// Older clients send no token, and wait in a single request.
func (r *Runner) awaitCheck(ctx context.Context, token string, spec Spec) (facts, Report, error) {
	patient := token == ""
	if patient {
		token = newID()
		defer r.dropCheck(func(c *check) bool { return c.token == token })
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
			r.dropCheck(func(now *check) bool { return now == c })
			return c.facts, c.report, c.err
		case <-ctx.Done():
			return facts{}, Report{}, errors.New("the check takes longer than this version of the command can wait: upgrade holdfast on this host")
		case <-time.After(checkPoll):
		}
		if !patient {
			return facts{}, Report{}, &checkPending{step}
		}
	}
}

func (r *Runner) joinCheck(ctx context.Context, token string, spec Spec) *check {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.check != nil {
		return r.check
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	c := &check{token: token, cancel: cancel, done: make(chan struct{})}
	c.asked.Store(time.Now().UnixNano())
	c.step.Store(new("examining the source and the members"))
	r.check = c
	go func() {
		defer close(c.done)
		c.facts, c.report, c.err = r.examine(ctx, spec, func(step string) { c.step.Store(new("rehearsal: " + step)) })
	}()
	return c
}

// dropCheck ends the check if it matches, and waits until its scratch server is gone.
func (r *Runner) dropCheck(matches func(*check) bool) {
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

// examine changes neither the source nor the cluster.
func (r *Runner) examine(ctx context.Context, spec Spec, setStep func(string)) (f facts, report Report, err error) {
	src, err := r.host.openSource(ctx, spec.Source, "holdfast_import_check")
	if err != nil {
		return f, report, err
	}
	defer src.close()
	src.excluded = spec.ExcludeSchemas
	f, err = r.gather(ctx, src, spec)
	if e, ok := errors.AsType[*obstacleError](err); ok {
		return f, Report{Source: spec.Source.String(), Database: spec.Database, Bytes: f.source.Bytes, Obstacles: []Obstacle{e.Obstacle}, Notes: []string{}}, nil
	} else if err != nil {
		return f, report, err
	}
	if report = judge(spec, f); len(report.Obstacles) > 0 {
		if f.connectErr == nil {
			report.Notes = append(report.Notes, "The copy is rehearsed once these obstacles are gone, which may show more.")
		}
		return f, report, nil
	}
	err = rehearseOnScratch(ctx, &r.host, &transfer{Spec: spec, source: src, dir: r.host.rehearsalDir(), sample: f.source.Bytes > wholeBytes, setStep: setStep}, &report)
	return f, report, err
}
