// Package application judges the application that a primary runs: its command, its exits and its health URL.
package application

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	firstAnswerLimit = time.Minute      // from the start to the first answer of --health-url
	silenceLimit     = 10 * time.Second // by which later failures may outlast the answers between them
	firstAnswerPoll  = 100 * time.Millisecond
	answerTimeout    = 5 * time.Second
	answerPoll       = time.Second
	brokenLimit      = 3 * time.Second // of errors in place of the first answer

	// briefRun is how soon an exit without an error still counts as a failure under `run`.
	briefRun = time.Minute
)

// Health is what a primary knows about its application. It is safe for concurrent use.
type Health struct {
	mu       sync.Mutex
	exits    replica.Exits // before this run
	running  bool          // or there is none to start
	started  time.Time
	checked  bool      // it has a health URL
	answered time.Time // zero until the first answer
	cause    error     // of the last failed check
	erring   time.Time // since when it has answered with an error, other than that of a server that is starting
	paused   bool
	resumed  time.Time

	deficit time.Duration // by which the failures before the last answer outlast the answers
	flaky   error         // the last failure, from when brief ones have added up until the deficit is gone
}

// State is Health at one moment.
type State struct {
	Exits    replica.Exits
	started  bool
	Serving  bool  // it has started, and has answered at least once
	Starting bool  // it has yet to answer for the first time
	Silence  error // it has not answered for too long
	Broken   error // it keeps answering with an error, and has never done otherwise
}

func (a *Health) update(change func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	change()
}

func (a *Health) State(now time.Time) State {
	a.mu.Lock()
	defer a.mu.Unlock()
	s := State{Exits: a.exits, started: !a.started.IsZero(), Starting: a.checked && a.answered.IsZero()}
	if !a.running {
		return s
	}
	s.Serving, s.Exits = !s.Starting, a.exits.After(now.Sub(a.started))
	limit, quiet := silenceLimit, now.Sub(timemath.Later(a.resumed, timemath.Later(a.started, a.answered)))
	if s.Starting {
		limit = firstAnswerLimit
	}
	if s.Starting && a.cause != nil && !a.erring.IsZero() && now.Sub(a.erring) >= brokenLimit {
		s.Broken = fmt.Errorf("--health-url: %w", a.cause)
	}
	if a.cause != nil && quiet >= limit {
		s.Silence = fmt.Errorf("the application has not answered --health-url for %s: %w", quiet.Round(time.Second), a.cause)
	} else if a.flaky != nil {
		s.Silence = fmt.Errorf("the application fails most checks of --health-url: %w", a.flaky)
	}
	return s
}

// record takes the result of a check. One answer does not make up for many failures.
func (a *Health) record(now time.Time, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.paused {
		return
	}
	switch quiet := now.Sub(timemath.Later(a.resumed, a.answered)); {
	case err == nil:
		if a.cause != nil && !a.answered.IsZero() {
			a.deficit += quiet - answerPoll
		}
		a.answered, a.deficit = now, min(max(a.deficit-answerPoll, 0), 2*silenceLimit)
		if a.deficit == 0 {
			a.flaky = nil
		}
	case a.deficit > 0 && a.deficit+quiet >= silenceLimit:
		a.flaky = err
	}
	a.cause, a.erring = err, cmp.Or(a.erring, now)
	if status, ok := errors.AsType[statusError](err); !ok || status == http.StatusServiceUnavailable || status == http.StatusBadGateway {
		a.erring = time.Time{}
	}
}

// statusError is an answer of 400 or more.
type statusError int

func (s statusError) Error() string {
	return fmt.Sprintf("it returns %d %s", int(s), http.StatusText(int(s)))
}

// Ended records the end of the run. failure is nil if that was planned.
func (a *Health) Ended(failure error) {
	a.update(func() {
		if !a.running {
			return
		}
		a.running = false
		if run := time.Since(a.started); failure != nil {
			a.exits = a.exits.Add(failure.Error(), run)
		} else {
			a.exits = a.exits.After(run)
		}
	})
}

// Amend turns the health of the replication into that of the service.
func (s State) Amend(h *health.Health) {
	h.Writable, h.Looping = h.Writable && s.Serving, s.Exits.Looping()
	if s.Starting {
		h.WaitingFor = "the application to answer --health-url"
	} else if !s.started {
		h.WaitingFor = "the application to start"
	}
	h.Alarms = append(h.Alarms, s.Exits.Alarms()...)
	if s.Silence != nil && !h.Looping {
		h.Raise(alarm.SQLiteApplication, s.Silence)
	}
}

// Begin takes over the record of the last primary's application. checked says that this one has a health URL.
func (a *Health) Begin(exits replica.Exits, checked bool) {
	a.update(func() { a.exits, a.checked = exits, checked })
}

// Launched records the start of a run.
func (a *Health) Launched() {
	a.update(func() {
		a.running, a.started = true, time.Now()
		a.answered, a.erring, a.cause, a.deficit, a.flaky = time.Time{}, time.Time{}, nil, 0, nil
	})
}

// Suspend leaves a pause out of the checks of the health URL.
func (a *Health) Suspend(paused bool) {
	a.update(func() { a.paused, a.resumed, a.cause = paused, time.Now(), nil })
}

// RanBriefly reports whether an exit without an error now counts as a failure under `run`.
func (a *Health) RanBriefly() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return time.Since(a.started) < briefRun
}

// Watch asks the health URL until ctx ends. It signals settled once, after the first answer or when that is overdue.
func (a *Health) Watch(ctx context.Context, url string, settled routine.Signal) {
	settle := sync.OnceFunc(settled.Send)
	for pause := time.Duration(0); wait.Sleep(ctx, pause); {
		err := askHealth(ctx, url)
		a.record(time.Now(), err)
		pause = firstAnswerPoll
		if s := a.State(time.Now()); s.Serving || s.Silence != nil {
			settle()
			pause = answerPoll
		}
	}
}

// healthTransport uses no proxy, follows no redirect, and keeps no worker of the application busy.
var healthTransport = &http.Transport{DisableKeepAlives: true}

// askHealth accepts the same answers as a Kubernetes probe.
func askHealth(ctx context.Context, url string) error {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	resp, err := healthTransport.RoundTrip(req)
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("no answer in %s", answerTimeout)
	} else if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode >= http.StatusBadRequest {
		return statusError(resp.StatusCode)
	}
	return nil
}
