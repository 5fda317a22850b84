//go:build linux

package pgimport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"
)

// attempt is a session, with the steps that keep state while it lasts.
type attempt struct {
	runner  *Runner
	session *session

	preparer *preparer
	cutover  *switcher
	monitor  *monitor
	verified verification
}

func newAttempt(r *Runner, s *session) *attempt {
	a := &attempt{runner: r, session: s, preparer: newPreparer(s)}
	a.cutover = newSwitcher(s, a.preparer)
	a.monitor = newMonitor(s, a.cutover.findBlockers)
	return a
}

func (a *attempt) run(ctx context.Context) (err error) {
	s := a.session
	switch st := s.store.state(); {
	case !st.Phase.Active():
		return nil
	case st.Phase == PhaseAborting:
		return tearDown(ctx, s)
	case st.Phase == PhaseCleanup:
		return cleanUp(ctx, s)
	case st.Cluster != s.host.Cluster:
		return errors.Join(fmt.Errorf("this import was restored from cluster %s: remove it with `holdfast import abort`", st.Cluster), unsubscribe(ctx, s))
	case st.Phase == PhaseCutover:
		return undoCutover(ctx, s)
	case st.Phase == PhaseCopying:
		err = a.copy(ctx)
		if e, ok := errors.AsType[*giveUp](err); ok {
			return s.store.update(ctx, func(st *state) { st.Phase, st.Failure = PhaseAborting, e.reason })
		}
	default:
		err = a.awaitCutover(ctx)
	}
	if e, ok := errors.AsType[*startOver](err); ok {
		if err := s.store.update(ctx, func(st *state) { st.startOver(e.reason) }); err != nil {
			return err
		}
		return e
	}
	return err
}

// copy makes the first copy from nothing. A snapshot cannot be resumed, so it removes what an
// earlier attempt left.
func (a *attempt) copy(ctx context.Context) error {
	s := a.session
	st := s.store.state()
	s.setStep("removing an earlier copy")
	if err := dropCopy(ctx, s); err != nil {
		return err
	}
	var p pair
	defer func() { p.close() }()
	var err error
	if p.source, err = s.source.connect(ctx); err != nil {
		return err
	}
	if err := releaseSource(ctx, p.source, st); err != nil {
		return err
	}
	s.setStep("creating the database and the roles")
	if err := createDatabase(ctx, p.source, s.host.local(), st.name()); isPermanent(err) {
		return &giveUp{err.Error()}
	} else if err != nil {
		return err
	}
	// The copy runs under its final name, on which extensions and functions may depend.
	if err := placeDatabase(ctx, s); err != nil {
		return err
	}
	if p.target, err = s.host.connect(ctx, st.Database, nil); err != nil {
		return err
	}
	t := &transfer{Spec: st.Spec, pair: p, source: s.source, target: s.host.local(), dir: s.host.scratchDir(), publication: st.name(), setStep: s.setStep,
		prepare: func(ctx context.Context) error { return a.preparer.prepare(ctx, p) }}
	if err := a.fill(ctx, t); err != nil {
		return t.afterFailure(ctx, err)
	}
	return nil
}

// fill runs the transfer, and ends the phase.
func (a *attempt) fill(ctx context.Context, t *transfer) (err error) {
	s := a.session
	st := s.store.state()
	if t.in, err = s.host.programs(ctx); err != nil {
		return err
	}
	defer os.RemoveAll(t.dir) //nolint:errcheck // the next attempt or agent tries again
	if err := makeScratchDir(t.in, t.dir); err != nil {
		return fmt.Errorf("create a directory for the dump: %w", err)
	}
	if err := t.readSourceSchema(ctx); err != nil {
		return err
	}
	var snap snapshot
	if !st.Offline {
		s.setStep("creating the publication")
		if err := publish(ctx, t.pair.source, st.name()); err != nil {
			return fmt.Errorf("create the publication: %w", err)
		}
		s.setStep("creating the slot, which waits for the source's open transactions")
		if snap, err = s.source.createSlot(ctx, ident(st.name())); err != nil {
			return err
		}
	}
	s.recovered()
	defer a.monitor.watch(ctx, nil)()
	o, err := t.run(ctx, snap)
	if err != nil {
		return err
	}
	s.setStep("gathering statistics")
	failed, err := analyze(ctx, t.pair.target, t.target, t.Spec)
	if err != nil {
		return err
	}
	if err := s.store.setDurable(ctx, snap.lsn); err != nil {
		return err
	}
	r := Report{Notes: o.notes}
	r.note("ANALYZE failed for these tables; run it after the cutover", failed)
	return s.store.update(ctx, func(st *state) {
		st.Phase, st.Baseline, st.Notes = st.waitingPhase(), o.baseline, union(st.Notes, r.Notes)
	})
}

// awaitCutover keeps the copy current and runs jobs until the phase changes.
func (a *attempt) awaitCutover(ctx context.Context) error {
	s := a.session
	if err := placeDatabase(ctx, s); err != nil {
		return err
	}
	var background sync.WaitGroup
	defer background.Wait()
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	st := s.store.state()
	rel, err := startFollowing(ctx, s, &background, end)
	if err != nil {
		return err
	}
	defer a.monitor.watch(ctx, rel)()
	s.setStep("")
	s.recovered()
	for s.store.state().Phase == st.Phase {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case j := <-a.runner.jobs:
			a.runJob(ctx, j)
		}
	}
	return nil
}

// verification is a passed comparison. It ends with its session, so a failover voids it.
type verification struct {
	token  string
	at     time.Time
	tables int
}

const verificationLifetime = 30 * time.Minute

// verify does the slow part of a cutover while the source takes writes.
func (a *attempt) verify(ctx context.Context, q Request, result *Job) error {
	s := a.session
	a.verified = verification{}
	pairs, closeAll, err := a.cutover.openPairs(ctx, q.AllowSuperusers)
	if err != nil {
		return err
	}
	defer closeAll()
	s.setStep("checking the source")
	if err := a.cutover.checkBlockers(ctx, pairs[0]); err != nil {
		return err
	}
	if rel := a.monitor.currentRelay(); rel != nil { // an offline import compares its tables after writes stop
		if result.Tables, err = verifyStreamed(ctx, s, pairs, rel); err != nil {
			return err
		}
		if _, err := syncRest(ctx, s, pairs, "ahead of the cutover"); err != nil {
			return err
		}
	}
	a.verified = verification{q.Token, time.Now(), result.Tables}
	return nil
}

// switchOver needs a recent comparison with the same token, and uses it up.
func (a *attempt) switchOver(ctx context.Context, q Request, result *Job) error {
	verified := a.verified
	if a.verified = (verification{}); verified.token != q.Token || time.Since(verified.at) > verificationLifetime {
		return refuse("the comparison is out of date: run `holdfast import cutover` again")
	}
	timeout := cmp.Or(q.Timeout, DefaultTimeout)
	if a.session.store.state().Offline {
		timeout = cmp.Or(q.Timeout, DefaultOfflineTimeout)
	}
	outcome, err := a.cutover.run(ctx, a.monitor.currentRelay(), timeout, q.AllowSuperusers)
	result.Reopened = outcome.reopened
	if err != nil {
		return err
	}
	result.Tables, result.GapMS = verified.tables+outcome.tables, outcome.gapMS
	return nil
}
