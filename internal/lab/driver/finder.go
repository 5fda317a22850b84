package driver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// finder knows which target can be written to. While none is known, and while
// a write is in flight for suspiciously long, it probes the targets, each every
// probe interval, and one that turned the last away before the login four times
// as often; otherwise it leaves them alone. A server that answers and takes no
// writes is asked again on the same session: logins cost the servers what they
// need to recover.
type finder struct {
	targets []string
	dialer  Dialer
	now     func() time.Duration
	every   time.Duration // between probes of a target
	timeout time.Duration // of a probe, and of a connection
	suspect time.Duration
	tell    func(text string)
	kick    chan struct{} // wakes the search before its next tick, to probe every target
	answer  chan struct{} // wakes it too: one that took its time may be due again
	probes  sync.WaitGroup

	mu       sync.Mutex
	current  int    // target, -1 while none is known
	previous int    // the last one that was known, -1 for none
	gen      uint64 // grows with every find
	spare    *session
	live     map[*session]struct{} // with the writers
	changed  chan struct{}         // closed and replaced with every find
	running  []int                 // probes under way, by target
	greeted  []int                 // those of them that have a connection
	begun    []time.Duration       // when the last probe of each target began
	errs     []error               // the last of each target
	idle     []*session            // with each target that answers and takes no writes
	told     time.Duration         // when the errors were last told
}

func newFinder(cfg *Config, d Dialer, tell func(string)) *finder {
	start := time.Now()
	return &finder{
		targets: cfg.Targets, dialer: d, tell: tell,
		now:   func() time.Duration { return time.Since(start) + 1 }, // never 0, which means no write in flight
		every: millis(cfg.ProbeEveryMs), timeout: millis(cfg.ProbeTimeoutMs), suspect: millis(cfg.SuspectAfterMs),
		kick: make(chan struct{}, 1), answer: make(chan struct{}, 1), current: -1, previous: -1, live: map[*session]struct{}{},
		changed: make(chan struct{}), running: make([]int, len(cfg.Targets)), greeted: make([]int, len(cfg.Targets)), begun: make([]time.Duration, len(cfg.Targets)),
		errs: make([]error, len(cfg.Targets)), idle: make([]*session, len(cfg.Targets)),
	}
}

// acquire returns a session with the writable target, or an error when none
// has been found for as long as patience.
func (f *finder) acquire(ctx context.Context, patience time.Duration) (*session, error) {
	waiting, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for waiting.Err() == nil {
		f.mu.Lock()
		target, gen, changed, s := f.current, f.gen, f.changed, f.spare
		if s != nil {
			f.spare = nil
			f.live[s] = struct{}{}
		}
		f.mu.Unlock()
		switch {
		case s != nil:
			return s, nil
		case target >= 0:
			if s, err := f.open(ctx, target, gen); s != nil || err != nil {
				return s, err
			}
		default:
			select {
			case <-changed:
			case <-waiting.Done():
			}
		}
	}
	return nil, waiting.Err()
}

// open connects to target, which was writable as of gen. Without a session or
// an error it is worth another look at what is writable.
func (f *finder) open(ctx context.Context, target int, gen uint64) (*session, error) {
	dialing, cancel := context.WithTimeout(ctx, f.timeout)
	defer cancel()
	s, err := f.dial(dialing, target)
	err = cmp.Or(ctx.Err(), err)
	if err != nil && s != nil {
		s.close()
	}
	if err != nil && ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil {
		f.lost(target, gen, err)
		return nil, nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if gen != f.gen && target != f.current {
		s.close()
		return nil, nil
	}
	s.gen = f.gen
	f.live[s] = struct{}{}
	return s, nil
}

// release takes a session back that is no longer usable.
func (f *finder) release(s *session, why error) {
	s.close()
	f.mu.Lock()
	delete(f.live, s)
	f.mu.Unlock()
	if !s.switched.Load() {
		f.lost(s.target, s.gen, why)
	}
}

// done takes a session back that is no longer needed.
func (f *finder) done(s *session) {
	s.close()
	f.mu.Lock()
	delete(f.live, s)
	f.mu.Unlock()
}

// lost starts the search, unless something was found since gen.
func (f *finder) lost(target int, gen uint64, why error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.errs[target] = why
	if f.current < 0 || gen != f.gen {
		return
	}
	f.previous, f.current = f.current, -1
	if f.spare != nil {
		f.spare.close()
		f.spare = nil
	}
	f.told = f.now()
	wait.Signal(f.kick)
}

// search probes as long as ctx lasts, whenever there is a need.
func (f *finder) search(ctx context.Context) {
	tick := time.NewTicker(f.every / 4)
	defer tick.Stop()
	round, cancel := context.WithCancel(ctx)
	found := uint64(0)
	now := true // whoever was just probed too
	for {
		f.mu.Lock()
		if f.gen != found { // what is still under way is no longer needed
			found = f.gen
			cancel()
			round, cancel = context.WithCancel(ctx)
		}
		for t := range f.targets {
			if f.idle[t] != nil && !f.needed(t) {
				f.idle[t].close()
				f.idle[t] = nil
			}
			if f.needed(t) && (now || f.due(t)) && time.Duration(f.running[t])*f.every < f.timeout {
				f.running[t]++
				f.begun[t] = f.now()
				probe := round
				f.probes.Go(func() { f.probe(probe, t) })
			}
		}
		complaint := f.complaint()
		f.mu.Unlock()
		if complaint != "" {
			f.tell(complaint)
		}
		select {
		case <-ctx.Done():
			cancel()
			f.probes.Wait()
			return
		case <-tick.C:
			now = false
		case <-f.answer:
			now = false
		case <-f.kick:
			now = true
			tick.Reset(f.every / 4)
		}
	}
}

// due says whether it is target t's turn; f.mu is held. A rejection ends when the
// server is open, so it is asked again sooner, yet not before it has answered: where
// processes are slow to start, rejections alone would keep a server busy.
func (f *finder) due(t int) bool {
	every := f.every
	if e, ok := errors.AsType[*Error](f.errs[t]); ok && e.Starting || errors.Is(f.errs[t], syscall.ECONNREFUSED) {
		if f.running[t] == 0 {
			every /= 4
		}
	}
	if f.greeted[t] > 0 && f.greeted[t] == f.running[t] {
		every *= 3 // somebody is there, and busy
	}
	return f.now()-f.begun[t] >= every-every/8 // a tick may come a little early
}

// needed says whether target t is to be probed; f.mu is held.
func (f *finder) needed(t int) bool {
	if f.current < 0 {
		return true
	}
	if t == f.current {
		return false
	}
	now := f.now()
	for s := range f.live {
		if since := s.inFlight.Load(); since != 0 && now-time.Duration(since) >= f.suspect {
			return true
		}
	}
	return false
}

// complaint is what the targets say, every two seconds in which none is
// writable; f.mu is held.
func (f *finder) complaint() string {
	if f.current >= 0 || f.now()-f.told < 2*time.Second {
		return ""
	}
	f.told = f.now()
	var all []string
	for t, err := range f.errs {
		if err != nil {
			all = append(all, f.targets[t]+": "+strings.Join(strings.Fields(err.Error()), " "))
		}
	}
	return "no server is writable: " + strings.Join(all, "; ")
}

// connected is the key of what a context has called once the server has taken the connection.
type connected struct{}

func (f *finder) probe(ctx context.Context, target int) {
	ctx, cancel := context.WithTimeout(ctx, f.timeout)
	defer cancel()
	f.mu.Lock()
	s := f.idle[target]
	f.idle[target] = nil
	f.mu.Unlock()
	greeted := 0
	ctx = context.WithValue(ctx, connected{}, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.greeted[target]++
		greeted++
	})
	var err error
	if s != nil {
		err = s.client.Probe(ctx)
	} else {
		s, err = f.dial(ctx, target)
	}
	f.mu.Lock()
	f.running[target]--
	f.greeted[target] -= greeted
	if err != nil {
		if !errors.Is(ctx.Err(), context.Canceled) {
			f.errs[target] = err
		}
		if idle(err) && ctx.Err() == nil && f.idle[target] == nil {
			f.idle[target], s = s, nil
		}
		f.mu.Unlock()
		if s != nil {
			s.close()
		}
		wait.Signal(f.answer)
		return
	}
	if f.current >= 0 && !f.needed(target) {
		f.mu.Unlock()
		s.close()
		return
	}
	before := f.current
	if before < 0 {
		before = f.previous
	}
	f.current = target
	f.gen++
	s.gen = f.gen
	if f.spare != nil {
		f.spare.close()
	}
	f.spare = s
	clear(f.errs)
	// Whoever still waits for another server waits in vain.
	for s := range f.live {
		if s.target != target {
			s.interrupt()
		}
	}
	close(f.changed)
	f.changed = make(chan struct{})
	f.mu.Unlock()
	wait.Signal(f.kick)
	text := "writable: " + f.targets[target]
	if before >= 0 && before != target {
		text += fmt.Sprintf(" (before: %s)", f.targets[before])
	}
	f.tell(text)
}

// close ends what is left; no writer holds a session any more.
func (f *finder) close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.spare != nil {
		f.spare.close()
		f.spare = nil
	}
	for t, s := range f.idle {
		if s != nil {
			s.close()
			f.idle[t] = nil
		}
	}
}

// code is a short name for why target could not be connected to.
func (f *finder) code() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	code := "no-server"
	for _, err := range f.errs {
		switch {
		case err == nil:
			continue
		case idle(err):
			return ErrorCode(err)
		}
		code = ErrorCode(err)
	}
	return code
}

// codeError says how a session ended.
func codeError(code string) error {
	return &Error{Code: code, Message: "the last write ended with " + code}
}

// idle reports whether a target answers but takes no writes.
func idle(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.ReadOnly
}

// dial connects and probes. If only the probe fails, it returns the session with the error.
func (f *finder) dial(ctx context.Context, target int) (*session, error) {
	c, err := f.dialer.Dial(ctx, f.targets[target])
	if err != nil {
		return nil, err
	}
	return &session{client: c, target: target, now: f.now}, c.Probe(ctx)
}
