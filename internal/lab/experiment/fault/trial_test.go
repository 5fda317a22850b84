package fault

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/driver"
	"github.com/holdfast-db/holdfast/internal/lab/driver/frame"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// actor is a setup that does as the test says. It acknowledges every write.
type actor struct {
	setup.Supervised
	hosts    []place.Host
	primary  int
	lose     string                                        // its promise; nothing if empty
	takeOver func() error                                  // what comes of a wait for another primary; nil: one takes over
	mute     bool                                          // it refuses all writes once another primary was waited for
	rejoin   error                                         // of who was away
	read     func(time int, ids int) (from int, err error) // what the nth reading finds: ids from the one on

	mu      sync.Mutex
	ids     int
	reads   int
	refuses bool
}

func (a *actor) Deploy(context.Context, setup.Env) error { return nil }
func (a *actor) Start(context.Context) error             { return nil }
func (a *actor) Stop(context.Context) error              { return nil }
func (a *actor) Promise(setup.Fault) setup.Bound {
	return setup.Bound{Lose: cmp.Or(a.lose, result.LoseNothing)}
}
func (a *actor) Versions(context.Context) (map[string]string, error) { return nil, nil }
func (a *actor) Endpoint() setup.Endpoint                            { return setup.Endpoint{} }
func (a *actor) Prepare(context.Context, string) error               { return nil }
func (a *actor) Primary() place.Host                                 { return a.hosts[a.primary] }
func (a *actor) Standbys() []place.Host                              { return a.hosts[a.primary+1:] }
func (a *actor) SignalAgent(place.Host, int) error                   { return nil }

// SurvivorsOn: each member holds what the primary does.
func (a *actor) SurvivorsOn(ctx context.Context, _ place.Host, table string, sink func(setup.Scan, uint64)) error {
	return a.Survivors(ctx, table, sink)
}

func (a *actor) Recover(context.Context) (setup.Recovery, error) {
	a.mu.Lock()
	a.refuses = a.mute
	a.mu.Unlock()
	if a.takeOver != nil {
		return setup.Recovery{}, a.takeOver()
	}
	a.primary++
	now := time.Now()
	return setup.Recovery{How: "automatic", Promoted: now, Done: now}, nil
}

func (a *actor) TakeOver(ctx context.Context) (setup.Recovery, error)   { return a.Recover(ctx) }
func (a *actor) Switchover(ctx context.Context) (setup.Recovery, error) { return a.Recover(ctx) }

func (a *actor) Settle(context.Context, time.Time) (setup.Recovery, error) {
	return setup.Recovery{How: "automatic: it stayed the primary", Done: time.Now()}, nil
}

func (a *actor) Rejoin(context.Context) (setup.Recovery, error) {
	return setup.Recovery{How: "automatic", Done: time.Now()}, a.rejoin
}

func (a *actor) Survivors(_ context.Context, _ string, sink func(setup.Scan, uint64)) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.reads++
	from, err := 1, error(nil)
	if a.read != nil {
		from, err = a.read(a.reads, a.ids)
	}
	if err != nil {
		return err
	}
	for id := from; id <= a.ids; id++ {
		sink(setup.BySequence, uint64(id))
		sink(setup.ByIndex, uint64(id))
	}
	return nil
}

// cuttable is a host that can lose its power.
type cuttable struct {
	place.Host
	name string
}

func (h cuttable) Name() string { return h.name }
func (h cuttable) Off(context.Context) (began, confirmed time.Time, err error) {
	return time.Now(), time.Now(), nil
}
func (h cuttable) On(context.Context) error { return nil }
func (h cuttable) Powered() bool            { return false }

// clientHost runs the actor's driver in a goroutine.
type clientHost struct {
	place.Host
	t     *testing.T
	actor *actor
}

func (clientHost) Addr() string { return "127.0.0.1" }

func (clientHost) Listen(ctx context.Context, network, addr string) (net.Listener, error) {
	return new(net.ListenConfig).Listen(ctx, network, addr)
}

func (h clientHost) Start(_ context.Context, cmd place.Cmd) (place.Process, error) {
	var cfg driver.Config
	if err := json.NewDecoder(cmd.Stdin).Decode(&cfg); err != nil {
		return nil, err
	}
	p := goroutine{done: make(chan struct{})}
	go func() {
		defer close(p.done)
		h.actor.write(h.t, cfg)
	}()
	return p, nil
}

type goroutine struct {
	place.Process
	done chan struct{}
}

func (p goroutine) Done() <-chan struct{} { return p.done }
func (p goroutine) Wait() error           { <-p.done; return nil }

// write is a driver that writes to a until the collector stops it.
func (a *actor) write(t *testing.T, cfg driver.Config) {
	c, err := net.Dial("tcp", cfg.Collector)
	if err != nil {
		t.Error(err)
		return
	}
	defer func() { _ = c.Close() }()
	say := func(fs ...frame.Frame) bool {
		var out []byte
		for i := range fs {
			out = frame.Append(out, &fs[i])
		}
		_, err := c.Write(out)
		return err == nil
	}
	say(frame.Frame{Type: frame.Hello, Version: frame.Version, ID: experiment.OutsideIDs, Token: []byte(cfg.Token), Text: []byte("d")})
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		r := frame.NewReader(c)
		for f := (frame.Frame{}); f.Type != frame.Stop; {
			if r.Read(&f) != nil {
				return
			}
		}
	}()
	for id := uint64(0); ; {
		select {
		case <-stopped:
			say(frame.Frame{Type: frame.Bye, Text: []byte("enough")})
			return
		case <-time.After(2 * time.Millisecond):
		}
		id++
		outcome := history.Refused
		a.mu.Lock()
		if !a.refuses {
			a.ids, outcome = int(id), history.Acked
		}
		a.mu.Unlock()
		if !say(frame.Frame{Type: frame.Intent, ID: id, Writer: 1}, frame.Frame{Type: frame.Outcome, ID: id, Outcome: uint8(outcome), Micros: 5}) {
			return
		}
	}
}

// runTrial injects a drill's fault into the setup under load, and returns the judged cell.
func (a *actor) runTrial(t *testing.T, d drill, p experiment.Params) (*result.Cell, error) {
	t.Helper()
	dir := t.TempDir()
	mkdir(t, dir, "histories")
	for _, name := range []string{"h1", "h2", "h3"} {
		a.hosts = append(a.hosts, cuttable{name: name})
	}
	p["after_s"] = 0.1
	tr := &trial{
		drill: d, cluster: a, faultsLeft: 1,
		env:           experiment.Env{System: a, Dir: dir, Key: "1", Params: p, Trace: t.Logf, Live: func(string) {}, Client: clientHost{t: t, actor: a}, Kind: setup.Kind{Name: "actor"}},
		resumeTimeout: 200 * time.Millisecond,
		metrics:       map[string]float64{},
	}
	ctx := t.Context()
	var err error
	if tr.load, err = experiment.StartLoad(ctx, tr.env, nil); err != nil {
		t.Fatal(err)
	}
	if err := tr.load.Collector.WaitAcks(ctx, 10); err != nil {
		t.Fatal(err)
	}
	recovery, err := tr.inject(ctx)
	if err == nil {
		_, err = tr.recover(ctx, recovery)
	}
	if err != nil {
		return nil, tr.abort(ctx, err)
	}
	cells, err := tr.check(ctx)
	if len(cells) == 0 {
		return nil, err
	}
	// Whoever judges it again comes to the same.
	if j, jerr := experiment.Judge(dir, cells[0].History, cells[0].Promise); jerr != nil || j.Verdict != cells[0].Verdict {
		t.Errorf("judged again it is %+v, %v, and not %s", j, jerr, cells[0].Verdict)
	}
	return &cells[0], err
}

// TestVerdictsOfFailures: a setup that stops for good is judged on that, a loss
// that was read stands whatever the lab comes to afterwards, and a primary that
// nobody took over from has lost nothing.
func TestVerdictsOfFailures(t *testing.T) {
	gone := func() error { return setup.ErrNoStart }
	stays := func() error { return setup.ErrNotTaken }
	lab := errors.New("no space left on device")
	from := func(reading int, err error) func(int, int) (int, error) { // from the reading of that number on
		return func(n, _ int) (int, error) {
			if n >= reading {
				return 1, err
			}
			return 1, nil
		}
	}
	loses := func(int, int) (int, error) { return 4, nil } // the first three writes
	held := experiment.Params{"hold_s": 0.05, "promote": true, "target": targetAgent}
	for _, c := range []struct {
		name    string
		a       *actor
		d       drill
		p       experiment.Params
		verdict string // "" for the lab's failure
		lost    string // "none", "some" or "all"
		metrics string // that are 1
		why     string
		spent   bool
	}{
		{"all is well", &actor{}, powerOff(), experiment.Params{}, result.Held, "none", "", "survived", false},
		{"no primary is left after the rejoin", &actor{read: from(2, setup.ErrNoStart)}, powerOff(), experiment.Params{}, result.Broken, "all", "no_survivors not_writable", "did not recover", true},
		{"nor before it", &actor{read: from(1, setup.ErrNoStart)}, powerOff(), experiment.Params{}, result.Broken, "all", "no_survivors not_writable", "did not recover", true},
		{"the ledger is gone", &actor{read: from(2, setup.ErrDataUnreadable)}, powerOff(), experiment.Params{}, result.Broken, "all", "no_survivors not_writable", "cannot be read", true},
		{"corruption breaks any promise", &actor{lose: result.LoseUnbounded, read: from(1, setup.ErrDataUnreadable)}, powerOff(), experiment.Params{}, result.Broken, "all", "no_survivors not_writable", "corrupt", true},
		{"it never came back", &actor{takeOver: gone}, powerOff(), experiment.Params{}, result.Broken, "all", "no_survivors not_writable", "did not recover", true},
		{"no successor came", &actor{takeOver: gone}, doubleFailure(), experiment.Params{"hold_s": 0.05, "target": targetSuccessor}, result.Broken, "all", "no_survivors not_writable", "did not recover", true},
		{"the lab fails after a loss was read", &actor{read: loses, rejoin: lab}, powerOff(), experiment.Params{}, result.Broken, "some", "", "Then the lab itself failed", true},
		{"the lab fails before anything was lost", &actor{rejoin: lab}, powerOff(), experiment.Params{}, "", "", "", "no space left", false},
		{"the lab fails to read", &actor{read: from(1, lab)}, powerOff(), experiment.Params{}, "", "", "", "no space left", false},
		{"nobody takes over from a frozen agent", &actor{takeOver: stays}, freeze(), held, result.Held, "none", "not_taken_over", "survived", false},
		{"a switchover does not take", &actor{takeOver: stays}, switchover(), experiment.Params{}, result.Held, "none", "not_taken_over", "survived", false},
		{"no write comes back", &actor{mute: true}, switchover(), experiment.Params{}, result.Held, "none", "not_writable", "survived", false},
		{"a member does not rejoin", &actor{rejoin: setup.ErrNotWhole}, powerOff(), experiment.Params{}, result.Held, "none", "not_rejoined", "survived", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			cell, err := c.a.runTrial(t, c.d, c.p)
			if c.verdict == "" {
				if cell != nil || err == nil || !strings.Contains(err.Error(), c.why) {
					t.Errorf("%+v, %v", cell, err)
				}
				return
			}
			if cell == nil || errors.Is(err, experiment.ErrSpent) != c.spent || !c.spent && err != nil {
				t.Fatalf("%+v, %v", cell, err)
			}
			m := cell.Metrics
			lost := map[bool]string{true: "none", false: "some"}[m["lost"] == 0]
			if m["lost"] == m["acked"] {
				lost = "all"
			}
			if cell.Verdict != c.verdict || lost != c.lost || !strings.Contains(cell.Why, c.why) {
				t.Errorf("%s, %g of %g lost: %s", cell.Verdict, m["lost"], m["acked"], cell.Why)
			}
			if never := c.a.mute; (m["outage_open"] == 1) != never || never && !cell.Stopped() {
				t.Errorf("that writes did not come back is told as %v", m)
			}
			for _, name := range []string{"no_survivors", "not_writable", "not_taken_over", "not_rejoined"} {
				if v, ok := m[name]; ok != strings.Contains(c.metrics, name) || ok && v != 1 {
					t.Errorf("%s is %v (%v); want 1 of %q alone", name, v, ok, c.metrics)
				}
			}
		})
	}
}

// A lost disk may leave no database; a restore from a bucket may not.
func TestRestoreThatTimesOutBreaksAnyPromise(t *testing.T) {
	for _, bucket := range []bool{false, true} {
		tr := &trial{env: experiment.Env{Kind: setup.Kind{Bucket: bucket}, Trace: t.Logf}}
		tr.injections, tr.metrics = []*injection{{}}, map[string]float64{}
		err := tr.restoreService(t.Context(), func(context.Context) (setup.Recovery, error) { return setup.Recovery{}, setup.ErrNoStart })
		if err != nil || tr.survivors.Corrupt != bucket {
			t.Errorf("with a bucket %t: unreadable %t, %v", bucket, tr.survivors.Corrupt, err)
		}
	}
}
