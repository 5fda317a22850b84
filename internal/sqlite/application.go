package sqlite

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	firstAnswerLimit = time.Minute      // from the start to the first answer of --health-url
	silenceLimit     = 10 * time.Second // by which later failures may outlast the answers between them
	firstAnswerPoll  = 100 * time.Millisecond
	answerPoll       = time.Second

	// briefRun is how soon an exit without an error still counts as a failure under `run`.
	briefRun = time.Minute
)

// appHealth is what a primary knows about its application. It is safe for concurrent use.
type appHealth struct {
	mu       sync.Mutex
	exits    replica.Exits // before this run
	running  bool          // or there is none to start
	started  time.Time
	checked  bool      // it has a health URL
	answered time.Time // zero until the first answer
	cause    error     // of the last failed check

	deficit time.Duration // by which the failures before the last answer outlast the answers
	flaky   error         // the last failure, from when brief ones have added up until the deficit is gone
}

// appState is appHealth at one moment.
type appState struct {
	exits    replica.Exits
	started  bool
	serving  bool  // it has started, and has answered at least once
	starting bool  // it has yet to answer for the first time
	silence  error // it has not answered for too long
}

func (a *appHealth) update(change func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	change()
}

func (a *appHealth) state(now time.Time) appState {
	a.mu.Lock()
	defer a.mu.Unlock()
	s := appState{exits: a.exits, started: !a.started.IsZero(), starting: a.checked && a.answered.IsZero()}
	if !a.running {
		return s
	}
	s.serving, s.exits = !s.starting, a.exits.After(now.Sub(a.started))
	limit, quiet := silenceLimit, now.Sub(later(a.started, a.answered))
	if s.starting {
		limit = firstAnswerLimit
	}
	if a.cause != nil && quiet >= limit {
		s.silence = fmt.Errorf("the application has not answered --health-url for %s: %w", quiet.Round(time.Second), a.cause)
	} else if a.flaky != nil {
		s.silence = fmt.Errorf("the application fails most checks of --health-url: %w", a.flaky)
	}
	return s
}

// record takes the result of a check. One answer does not make up for many failures.
func (a *appHealth) record(now time.Time, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch quiet := now.Sub(a.answered); {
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
	a.cause = err
}

// ended records the end of the run. failure is nil if that was planned.
func (a *appHealth) ended(failure error) {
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

// amend turns the health of the replication into that of the service.
func (s appState) amend(h *Health) {
	h.writable, h.looping = h.writable && s.serving, s.exits.Looping()
	if s.starting {
		h.WaitingFor = "the application to answer --health-url"
	} else if !s.started {
		h.WaitingFor = "the application to start"
	}
	if h.Alarms = append(h.Alarms, s.exits.Alarms()...); s.silence != nil && !h.looping {
		h.raise(replica.AlarmApplication, s.silence)
	}
}

// watchApplication asks the health URL until ctx ends. It signals settled once, after the first answer or when that is overdue.
func (p *primary) watchApplication(ctx context.Context, settled signal) {
	settle := sync.OnceFunc(settled.send)
	for pause := time.Duration(0); wait.Sleep(ctx, pause); {
		err := askHealth(ctx, p.HealthURL)
		p.service.record(time.Now(), err)
		pause = firstAnswerPoll
		if s := p.service.state(time.Now()); s.serving || s.silence != nil {
			settle()
			pause = answerPoll
		}
	}
}

// healthTransport uses no proxy, follows no redirect, and keeps no worker of the application busy.
var healthTransport = &http.Transport{DisableKeepAlives: true}

// askHealth accepts the same answers as a Kubernetes probe.
func askHealth(ctx context.Context, url string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	resp, err := healthTransport.RoundTrip(req)
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("no answer in %s", requestTimeout)
	} else if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode >= http.StatusBadRequest {
		return fmt.Errorf("it returns %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	}
	return nil
}
