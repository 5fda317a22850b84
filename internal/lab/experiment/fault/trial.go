package fault

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/check"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

const (
	loadSeconds     = 5
	afterSeconds    = 5
	writableAgain   = 60 * time.Second
	lookEvery       = 5 * time.Second
	sustainedWindow = 10 * time.Second
)

// outcome is the trial's cell. Where the lab failed or was interrupted there is none,
// but for a loss that had been read before: that stands.
func (t *trial) outcome(failed error) ([]result.Cell, error) {
	if failed != nil && !t.kept {
		return nil, failed
	}
	cell, err := t.judge()
	if err != nil {
		return nil, errors.Join(failed, err)
	}
	if failed != nil {
		if cell.Verdict != result.Broken {
			return nil, failed
		}
		cell.Why += " Then the lab itself failed: " + failed.Error()
	}
	// Two primaries can leave a setup unable to fail over, as when Patroni's sync key names the loser.
	splitBrain := t.drill.beside != nil && t.drill.beside(t.env.Params) && cell.Metrics["lost"] > 0
	if failed != nil || t.noStart != nil || t.notWhole != nil || t.env.Kind.Control || t.drill.archive || splitBrain {
		return []result.Cell{*cell}, experiment.ErrSpent
	}
	return []result.Cell{*cell}, nil
}

// trial is one load and the strikes that it meets.
type trial struct {
	drill    drill
	env      experiment.Env
	cluster  setup.Cluster
	load     *experiment.Load
	strikes  []*strike
	noStart  error // why the setup did not come back
	mute     bool  // no write came back
	notWhole error // who did not come back, though writes are taken
	notTaken error // that nobody took over from a primary that was alive
	found    experiment.Survivors
	kept     bool          // what was found is on disk, at least from before the mending
	patience time.Duration // until writes come back; 0: writableAgain
	spans    []span
	extra    map[string]float64 // metrics of the drill's own
	early    setup.Recovery     // that another member took over while a fault lasted
	lost     place.Host         // whose copy is to be read when it is back
}

// strike is one fault of a trial.
type strike struct {
	began, confirmed time.Time
	until            time.Time      // when what lasted ended, zero where nothing does
	recovered        setup.Recovery // to taking writes
	back             setup.Recovery // of who was away
	backBegan        time.Time
	timed            bool // from backBegan to back says how long that took
}

// span is what happened, for the timeline; until is zero for a moment.
type span struct {
	what        string
	from, until time.Time
	kind        result.EventKind // EventFirstAck takes its time from the history
	strike      int
}

func (t *trial) now() *strike { return t.strikes[len(t.strikes)-1] }

// span adds to the timeline what did happen.
func (t *trial) span(what string, from, until time.Time) {
	if !from.IsZero() {
		t.spans = append(t.spans, span{what: what, from: from, until: until, strike: len(t.strikes)})
	}
}

// promoted adds a promotion to the timeline, unless at is zero.
func (t *trial) promoted(at time.Time) {
	if !at.IsZero() {
		t.spans = append(t.spans, span{what: "a standby was promoted", kind: result.EventPromoted, from: at, strike: len(t.strikes)})
	}
}

// record adds a recovery's events to the timeline, and its metrics if it follows the first fault.
func (t *trial) record(rec setup.Recovery) {
	for _, e := range rec.Events {
		if !e.At.IsZero() {
			t.spans = append(t.spans, span{what: e.What, kind: e.Kind, from: e.At, until: e.Until, strike: len(t.strikes)})
		}
	}
	if len(t.strikes) == 1 {
		maps.Copy(t.extra, rec.Metrics)
	}
}

func (t *trial) num(param string) float64 {
	v, _ := result.Number(t.env.Params[param])
	return v
}

// meet loads the setup, and lets it be struck as often as asked for.
func (t *trial) meet(ctx context.Context) (err error) {
	primary := t.cluster.Primary()
	var beside place.Host
	if t.drill.beside != nil && t.drill.beside(t.env.Params) {
		beside = primary
	}
	if t.load, err = experiment.StartLoad(ctx, t.env, beside); err != nil {
		return err
	}
	t.env.Trace("the load runs on %s", primary.Name())
	if err := t.load.Run(ctx, experiment.Seconds(t.num("seconds"))); err != nil {
		return err
	}
	for n := repeats(t.env.Params); ; n-- {
		t.strikes = append(t.strikes, &strike{})
		if err := t.drill.strike(ctx, t); err != nil {
			return err
		}
		if n == 1 || t.gone() || t.mute {
			return nil
		}
		if _, err := t.mend(ctx); err != nil || t.notWhole != nil {
			return err
		}
		if err := t.stage(ctx); err != nil {
			return err
		}
	}
}

// fault is what is done to the setup: a host whose disk is wiped with its power
// is lost when it loses it.
func (t *trial) fault() setup.Fault {
	f := t.drill.fault(t.env.Params)
	if f == setup.HostPower && t.env.Volume == place.Instance {
		return setup.HostLost
	}
	return f
}

// gone says that the setup did not come back, which is a finding, no error.
func (t *trial) gone() bool { return t.noStart != nil }

// struck notes when the fault began and when it was complete.
func (t *trial) struck(began, confirmed time.Time) {
	t.now().began, t.now().confirmed = began, confirmed
	t.load.Collector.MarkAt(began, history.MarkCut)
	t.load.Collector.MarkAt(confirmed, history.MarkDead)
	if t.drill.power {
		t.load.PrimaryDown()
	}
}

// cutPower cuts the power of a host.
func cutPower(ctx context.Context, h place.Host) (began, confirmed time.Time, err error) {
	power, ok := h.(place.PowerCycler)
	if !ok {
		return began, confirmed, fmt.Errorf("this place cannot cut the power of %s", h.Name())
	}
	if began, confirmed, err = power.Off(ctx); err != nil {
		err = fmt.Errorf("cut the power of %s: %w", h.Name(), err)
	}
	return began, confirmed, err
}

// stayAway books that the setup did not come back, which is a finding, no error.
func (t *trial) stayAway(why error) {
	t.noStart = why
	// A replica may lag without a bound, but it must yield a database.
	replica := t.env.Kind.Bucket && errors.Is(why, setup.ErrNoStart)
	t.found.Corrupt = t.found.Corrupt || replica || errors.Is(why, setup.ErrDataUnreadable)
	t.env.Trace("%v", why)
}

// recover brings the setup back to taking writes. That it does not come back, or
// that nobody takes over, is a finding, no error.
func (t *trial) recover(ctx context.Context, how func(context.Context) (setup.Recovery, error)) error {
	s := t.now()
	var err error
	s.recovered, err = how(ctx)
	t.record(s.recovered)
	switch {
	case errors.Is(err, setup.ErrNotTaken) && ctx.Err() == nil:
		t.notTaken = err
		t.env.Trace("%v", err)
		return nil
	case errors.Is(err, setup.ErrDataUnreadable), errors.Is(err, setup.ErrNoStart) && ctx.Err() == nil: // else it was not given its time
		t.stayAway(err)
		return nil
	case err != nil:
		return fmt.Errorf("recover the setup: %w", err)
	}
	t.load.Collector.MarkAt(s.recovered.Done, "setup recovered")
	t.env.Trace("%s, %s after the cut", s.recovered.How, s.recovered.Done.Sub(s.began).Round(time.Millisecond))
	if !slices.ContainsFunc(s.recovered.Events, func(e setup.Event) bool { return e.Kind == result.EventPromoted }) {
		t.promoted(s.recovered.Promoted)
	}
	t.span("the setup recovered", s.recovered.Done, time.Time{})
	return nil
}

// writeOn waits until writes work, now that all was done for it, and lets the load
// go on.
func (t *trial) writeOn(ctx context.Context) error {
	if t.gone() {
		return nil
	}
	if err := t.load.Resume(ctx); err != nil {
		return err
	}
	t.spans = append(t.spans, span{what: "first acknowledged write", kind: result.EventFirstAck, strike: len(t.strikes)})
	since := time.Now() // not from the fault on: a write may have got through before the setup stopped
	patience := cmp.Or(t.patience, t.env.Timeout(writableAgain))
	for time.Since(since) < patience {
		first, cancel := context.WithTimeout(ctx, min(lookEvery, patience))
		err := t.load.WaitAck(first, since)
		timeout := first.Err() != nil && ctx.Err() == nil
		cancel()
		switch {
		case err == nil:
			if err := t.load.Run(ctx, experiment.Seconds(t.num("after_s"))); err != nil {
				return err
			}
			return t.stillWrites(ctx, patience)
		case !timeout:
			return fmt.Errorf("wait for the first write after the cut: %w", err)
		}
		// A server that came back without its ledger will never take a write.
		if err := t.tryRead(ctx); errors.Is(err, setup.ErrDataUnreadable) {
			t.env.Trace("%v", err)
			t.mute = true
			return nil
		}
	}
	t.env.Trace("no write was acknowledged within %s of the recovery", patience)
	t.mute = true
	return nil
}

// stillWrites waits until a write comes back that is sent from now on: a setup that
// stopped again is not to be left before its second outage has ended.
func (t *trial) stillWrites(ctx context.Context, patience time.Duration) error {
	waiting, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	err := t.load.WaitAck(waiting, time.Now())
	if err != nil && waiting.Err() != nil && ctx.Err() == nil {
		t.env.Trace("writes resumed, then stopped again for over %s", patience)
		t.mute = true
		return nil
	}
	return err
}

// tryRead returns the error of reading the ledger now.
func (t *trial) tryRead(ctx context.Context) error {
	ctx, cancel := t.env.Within(ctx, lookEvery)
	defer cancel()
	_, err := t.readOnce(ctx, nil)
	return err
}

// readPatience is how long setup.ErrTransient may keep the survivors from being read.
const readPatience = 30 * time.Second

// bring brings somebody back who was away.
func (t *trial) bring(ctx context.Context, what string, how func(context.Context) (setup.Recovery, error)) error {
	s, began := t.now(), time.Now()
	if s.backBegan.IsZero() {
		s.backBegan = began
	}
	// One that heals itself has been at it since the fault ended, unless its host waited for this.
	_, heals := t.cluster.(setup.Healing)
	s.timed = s.timed || !heals || slices.ContainsFunc(t.env.Hosts(), func(h place.Host) bool { return !setup.Powered(h) })
	rec, err := how(ctx)
	t.record(rec)
	if (errors.Is(err, setup.ErrNotWhole) || errors.Is(err, setup.ErrNoStart)) && ctx.Err() == nil {
		// It takes writes, and somebody stays away: a finding, no error.
		t.notWhole = err
		t.env.Trace("%s: %v", what, err)
		t.span(what+" (failed)", began, time.Now())
		return nil
	} else if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	s.back = rec
	t.span(what, began, rec.Done)
	return nil
}

func (t *trial) mend(ctx context.Context) (reading, error) {
	if t.drill.mend == nil {
		return reading{}, nil
	}
	return t.drill.mend(ctx, t)
}

// rejoin is the mending of a drill after which a standby may have been promoted.
func rejoin(ctx context.Context, t *trial) (reading, error) {
	if t.now().recovered.Promoted.IsZero() {
		return reading{}, nil
	}
	return t.allBack(ctx, "the former primary rejoins")
}

// allBack brings everybody back who was away. A copy that was rewound or made anew is
// what is to be trusted next, so a standby is read, not the primary again: the seed
// says which, so that over several cells each gets its turn.
func (t *trial) allBack(ctx context.Context, what string) (reading, error) {
	err := t.bring(ctx, what, t.cluster.Rejoin)
	r := reading{again: true}
	_, readable := t.cluster.(setup.MemberReader)
	if s := t.cluster.Standbys(); readable && len(s) > 0 {
		r.on = s[t.env.Seed%uint64(len(s))]
	}
	return r, err
}

// survivors ends the load and reads what is there, before and after the setup
// is at full strength again.
func (t *trial) survivors(ctx context.Context) error {
	t.found.WindowMs = min(sustainedWindow, experiment.Seconds(t.num("after_s"))).Milliseconds()
	if err := t.load.Stop(ctx); err != nil {
		return err
	}
	if t.noStart == nil {
		if err := t.read(ctx, nil, check.FirstScan, check.FirstIndex); err != nil {
			return err
		}
	} else {
		t.found.Why = t.noStart.Error()
		t.found.Add(check.FirstScan, nil)
		t.found.Add(check.FirstIndex, nil)
	}
	// What is on disk now stands, whatever the mending comes to.
	if err := t.keep(); err != nil || t.found.Why != "" {
		return err
	}
	r, err := t.mend(ctx)
	if err != nil || !r.again {
		return err
	}
	if t.notWhole != nil {
		r.on = nil // who did not come back cannot be read
	}
	if err := t.read(ctx, r.on, check.SecondScan, check.SecondIndex); err != nil {
		return err
	}
	return t.keep()
}

func (t *trial) keep() error {
	t.found.Cell, t.found.Beside = t.known(), t.load.Beside()
	err := t.found.Write(t.env.Dir, experiment.HistoryFile(t.env.Key))
	t.kept = t.kept || err == nil
	return err
}

// read reads the ids by scan and by index. A server that cannot give them out
// has none, and neither has a setup of which no server takes writes any more; a
// connection that the lab itself cannot make is the lab's failure.
func (t *trial) read(ctx context.Context, on place.Host, scan, index check.Source) error {
	by, err := t.readOnce(ctx, on)
	for began := time.Now(); errors.Is(err, setup.ErrTransient) && time.Since(began) < t.env.Timeout(readPatience); {
		t.env.Trace("the survivors cannot be read yet: %v", err)
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(time.Second):
		}
		by, err = t.readOnce(ctx, on)
	}
	switch {
	case errors.Is(err, setup.ErrTransient), errors.Is(err, setup.ErrDataUnreadable):
		t.found.Why = "the survivors cannot be read: " + err.Error()
		t.stayAway(err)
	case errors.Is(err, setup.ErrNoStart) && ctx.Err() == nil:
		t.found.Why = err.Error()
		t.stayAway(err)
	case err != nil:
		return fmt.Errorf("read the survivors: %w", err)
	}
	if t.env.Kind.Reads(setup.BySequence) {
		t.found.Add(scan, by[setup.BySequence])
	}
	if t.env.Kind.Reads(setup.ByIndex) {
		t.found.Add(index, by[setup.ByIndex])
	}
	return nil
}

func (t *trial) readOnce(ctx context.Context, on place.Host) (by map[setup.Scan][]uint64, err error) {
	by = map[setup.Scan][]uint64{}
	sink := func(s setup.Scan, id uint64) { by[s] = append(by[s], id) }
	if on == nil {
		return by, t.env.System.(setup.Ledger).Survivors(ctx, experiment.LedgerTable, sink)
	}
	o, err := experiment.As[setup.MemberReader](t.env)
	if err != nil {
		return nil, err
	}
	return by, o.SurvivorsOn(ctx, on, experiment.LedgerTable, sink)
}
