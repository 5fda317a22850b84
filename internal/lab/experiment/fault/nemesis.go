package fault

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// nemesis injects random faults for hold_s, drawn from the cell's seed, and then ends them all.
// The cell's times count from that moment.
func nemesis() drill {
	return drill{
		name: result.Nemesis, about: "inject a seeded random sequence of faults",
		keys: []string{"hold", "dba"}, requires: []place.Capability{place.CanPartition},
		groups: func(spec config.Experiment, on setup.Kind) []experiment.Params {
			if on.Heals == 0 {
				return nil
			}
			groups := holdGroup(spec, on)
			if spec.DBA {
				if s, ok := on.New().(setup.Administered); ok && len(s.DBAActions()) > 0 {
					groups[0]["dba"] = true
				}
			}
			return groups
		},
		faultSeconds: holdSeconds,
		fault:        func(experiment.Params) setup.Fault { return setup.Nemesis }, power: true, silent: true,
		inject: injectNemesis,
		rejoin: func(ctx context.Context, t *trial) (secondRead, error) {
			return t.rejoinAll(ctx, "all nodes rejoin")
		},
	}
}

// nemesisRun executes a plan of faults.
type nemesisRun struct {
	t       *trial
	setup   setup.Supervised
	hosts   []place.Host         // the last known primary first
	active  map[int]*activeFault // by number in the plan
	counts  map[string]int
	skipped int
}

// activeFault is an injected fault that has not ended yet.
type activeFault struct {
	host  place.Host
	what  string
	began time.Time
	end   func(context.Context) error
}

// errImpossibleNow means that a fault cannot be injected in the current state. The fault is skipped.
var errImpossibleNow = errors.New("not possible in the current state")

func injectNemesis(ctx context.Context, t *trial) (_ recoveryStep, err error) {
	c, ok := t.cluster.(setup.Supervised)
	if !ok {
		return nil, fmt.Errorf("setup %s has no automatic failover", t.env.Kind.Name)
	}
	n := &nemesisRun{
		t: t, setup: c, hosts: append([]place.Host{c.Primary()}, c.Standbys()...),
		active: map[int]*activeFault{}, counts: map[string]int{},
	}
	plan := planNemesis(t.env.Seed, t.seconds("hold_s"), len(n.hosts), t.seconds("heals_s"))
	dbaCtx, abortDBA := context.WithCancel(ctx)
	admin := startDBA(dbaCtx, t)
	defer func() {
		if err != nil {
			abortDBA()
			<-admin.done
			// A hung disk or a frozen host would block the teardown.
			err = errors.Join(err, n.healAll(context.WithoutCancel(ctx)))
		}
	}()
	if err := n.follow(ctx, plan); err != nil {
		return nil, err
	}
	healing := time.Now()
	admin.stop()
	if err := n.healAll(ctx); err != nil {
		return nil, err
	}
	t.markInjected(healing, time.Now())
	t.addEvent("all faults ended", healing, time.Time{})
	return t.thenAwaitWrites(func(ctx context.Context) error {
		defer abortDBA()
		err := t.restoreService(ctx, func(ctx context.Context) (setup.Recovery, error) {
			rec, err := c.Settle(ctx, healing)
			// The promotion may have happened long before the last fault ended.
			rec.Promoted, rec.Detected = time.Time{}, time.Time{}
			return rec, err
		})
		admin.report(n) // waits until the DBA has undone every action
		maps.Copy(t.metrics, n.metrics())
		return err
	}), nil
}

// follow starts and ends each fault of the plan at its time, while the load runs.
func (n *nemesisRun) follow(ctx context.Context, plan []plannedFault) (err error) {
	began := time.Now()
	for _, m := range planSteps(plan) {
		if wait := m.at - time.Since(began); wait > 0 {
			if err := n.t.load.Run(ctx, wait); err != nil {
				return err
			}
		}
		if late := time.Since(began) - m.at; late > experiment.StallThreshold {
			began = began.Add(late) // after a stall, keep the planned distance between faults
		}
		if m.begins {
			err = n.begin(ctx, m.fault, plan[m.fault])
		} else {
			err = n.heal(ctx, m.fault)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (n *nemesisRun) metrics() map[string]float64 {
	m := map[string]float64{"faults": 0, "faults_skipped": float64(n.skipped)}
	for kind, count := range n.counts {
		m["faults_"+strings.ReplaceAll(kind, "-", "_")] = float64(count)
		m["faults"] += float64(count)
	}
	return m
}

// begin injects one planned fault, or counts it as skipped if that is impossible now.
func (n *nemesisRun) begin(ctx context.Context, number int, s plannedFault) error {
	h := n.target(ctx, s.role)
	if h == nil {
		n.skipped++
		return nil
	}
	began := time.Now()
	n.t.load.Collector.MarkAt(began, history.MarkFault)
	end, err := n.apply(ctx, s, h)
	if errors.Is(err, errImpossibleNow) {
		n.t.env.Trace("nemesis: skipped %s of %s: %v", s.kind, h.Name(), err)
		n.skipped++
		return nil
	}
	if err != nil {
		return fmt.Errorf("%s of %s: %w", s.kind, h.Name(), err)
	}
	n.counts[s.kind]++
	what := fmt.Sprintf("%s: %s", s.kind, h.Name())
	if s.kind == kindSwitchover {
		what = s.kind // the setup chooses
	}
	n.t.env.Trace("nemesis: %s for %s", what, s.hold)
	if end == nil {
		n.t.addEvent(what, began, time.Time{})
		return nil
	}
	n.active[number] = &activeFault{host: h, what: what, began: began, end: end}
	return nil
}

// target returns the host that has the role now or, if it has an active fault, the next one
// that has none. It returns nil if every host has one.
func (n *nemesisRun) target(ctx context.Context, role int) place.Host {
	lookup, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()
	all := n.hosts
	if l, ok := n.setup.(setup.Locator); ok {
		if i := slices.Index(all, l.CurrentPrimary(lookup)); i > 0 { // without a primary, keep the last known one
			all[0], all[i] = all[i], all[0]
		}
	}
	for i := range all {
		h := all[(role+i)%len(all)]
		if !n.hasActiveFault(h) {
			return h
		}
	}
	return nil
}

func (n *nemesisRun) hasActiveFault(h place.Host) bool {
	for _, a := range n.active {
		if a.host == h {
			return true
		}
	}
	return false
}

// apply injects the fault into h. It returns the function that ends it, or nil if it has no duration.
func (n *nemesisRun) apply(ctx context.Context, s plannedFault, h place.Host) (end func(context.Context) error, err error) {
	switch s.kind {
	case kindPower:
		_, _, err := cutPower(ctx, h)
		return func(ctx context.Context) error { return n.setup.PowerOn(ctx, h) }, err
	case kindFreeze:
		f, ok := h.(place.Freezer)
		if !ok {
			return nil, fmt.Errorf("%w: this place cannot freeze %s", errImpossibleNow, h.Name())
		}
		return f.Thaw, f.Freeze(ctx)
	case kindAgentFreeze:
		const sigstop, sigcont = 19, 18
		if err := n.setup.SignalAgent(h, sigstop); err != nil {
			return nil, errors.Join(errImpossibleNow, err)
		}
		return func(context.Context) error {
			_ = n.setup.SignalAgent(h, sigcont) // its watchdog may have killed it
			return nil
		}, nil
	case kindAgentKill:
		const sigkill = 9
		if err := n.setup.SignalAgent(h, sigkill); err != nil {
			return nil, errors.Join(errImpossibleNow, err)
		}
		return nil, nil
	case kindPostgresKill:
		if err := n.t.killServer(ctx, h); err != nil {
			return nil, errors.Join(errImpossibleNow, err)
		}
		return nil, nil
	case kindPartition:
		return n.isolate(ctx, s.ways, h)
	case kindDiskHang:
		d, ok := h.(place.DiskController)
		if !ok {
			return nil, fmt.Errorf("%w: this place cannot inject disk faults on %s", errImpossibleNow, h.Name())
		}
		return func(ctx context.Context) error { return d.SetDisk(ctx, map[string]string{"hang": "false"}) },
			d.SetDisk(ctx, map[string]string{"hang": "true"})
	case kindSwitchover:
		return nil, n.switchOver(ctx)
	}
	return nil, fmt.Errorf("unknown fault %q", s.kind)
}

func (n *nemesisRun) isolate(ctx context.Context, ways string, h place.Host) (func(context.Context) error, error) {
	others := slices.DeleteFunc(slices.Clone(n.hosts), func(o place.Host) bool { return o == h })
	for _, o := range others {
		if err := cutLink(ctx, ways, h, o); err != nil {
			return nil, errors.Join(err, healPartitions(ctx, h, others...))
		}
	}
	return func(ctx context.Context) error { return healPartitions(ctx, h, others...) }, nil
}

// switchOver requests a switchover. A degraded setup may refuse it.
func (n *nemesisRun) switchOver(ctx context.Context) error {
	sw, ok := n.setup.(setup.Switcher)
	if !ok || len(n.active) > 0 {
		return errImpossibleNow
	}
	asking, cancel := n.t.env.Within(ctx, stepTimeout)
	defer cancel()
	if _, err := sw.Switchover(asking); err != nil {
		return errors.Join(errImpossibleNow, err)
	}
	return nil
}

// heal ends the fault with this number in the plan, if it is active.
func (n *nemesisRun) heal(ctx context.Context, number int) error {
	a := n.active[number]
	if a == nil {
		return nil
	}
	delete(n.active, number)
	if err := a.end(ctx); err != nil {
		return fmt.Errorf("end of %s: %w", a.what, err)
	}
	n.t.addEvent(a.what, a.began, time.Now())
	return nil
}

func (n *nemesisRun) healAll(ctx context.Context) error {
	var errs []error
	for number := range n.active {
		errs = append(errs, n.heal(ctx, number))
	}
	return errors.Join(errs...)
}
