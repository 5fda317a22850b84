//go:build linux

// Package pgimport moves one database from another PostgreSQL server into the cluster.
//
// The primary's agent runs the import with a Runner, and commands reach it through a Client.
// DESIGN.md explains why no row can be lost. sequence.go has the steps in their order:
//
//	Step                     Function       Packages               Stored phase
//	1. Check                 checkAndBegin  check                  none
//	2. Copy schema and rows  firstCopy      copyschema, copyrows   copying
//	3. Follow the rows       followRows     follow                 streaming, or copied if offline
//	4. Compare               verify         compare                the same
//	5. Cut over              switchOver     cutover                cutover
//	6. Clean up              run            cleanup                cleanup, then done
package pgimport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/cleanup"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/compare"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/copyrows"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/copyschema"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/cutover"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/follow"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/transfer"
)

// checkAndBegin is step 1. Unless the check finds an obstacle, it stores a new import, which the worker then runs.
func (r *Runner) checkAndBegin(ctx context.Context, q Request, spec state.Spec) (*report.Report, error) {
	found, err := r.awaitCheck(ctx, q.Token, spec) // check.Run, in the background
	if err != nil {
		return nil, err
	}
	if q.Op == OpCheck || len(found.Report.Obstacles) > 0 {
		return &found.Report, nil
	}
	var sealed *state.Sealed
	if spec.Source, sealed, err = r.seal(ctx, spec.Source); err != nil {
		return nil, err
	}
	return &found.Report, r.rewrite(ctx, func(st state.State) (state.State, error) {
		if st.Phase.Active() {
			return st, refuseInProgress(st)
		}
		return state.State{Version: state.FormatVersion, ID: connect.NewID(), Cluster: r.host.Cluster, Phase: state.PhaseCopying,
			Started: time.Now().UTC().Truncate(time.Second), Spec: spec, Sealed: sealed, SourceBytes: found.Report.Bytes, Notes: found.Report.Notes,
			Identity: found.Identity, ClosedLimit: found.ClosedLimit, KeptSalts: found.KeptSalts}, nil
	})
}

// run does the work of the stored phase. The worker calls it in a new session until the import has ended.
func (a *attempt) run(ctx context.Context) (err error) {
	s := a.session
	switch st := s.Store.State(); {
	case !st.Phase.Active():
		return nil
	case st.Phase == state.PhaseAborting:
		return cleanup.Abort(ctx, s)
	case st.Phase == state.PhaseCleanup:
		return cleanup.AfterCutover(ctx, s)
	case st.Cluster != s.Member.Cluster:
		return errors.Join(fmt.Errorf("this import was restored from cluster %s: remove it with `holdfast import abort`", st.Cluster), follow.Unsubscribe(ctx, s))
	case s.Source.Locked != nil: // the next session asks the members again
		return s.Source.Locked
	case st.Phase == state.PhaseCutover: // an earlier session did not open the target
		return cutover.Undo(ctx, s)
	case st.Phase == state.PhaseCopying:
		err = a.firstCopy(ctx)
		if e, ok := errors.AsType[*state.PermanentError](err); ok {
			return s.Store.Update(ctx, func(st *state.State) { st.Phase, st.Failure = state.PhaseAborting, e.Reason })
		}
	default: // streaming or copied
		err = a.followRows(ctx)
	}
	if e, ok := errors.AsType[*state.RestartError](err); ok {
		if err := s.Store.Update(ctx, func(st *state.State) { st.Restart(e.Reason) }); err != nil {
			return err
		}
		return e
	}
	return err
}

// firstCopy is step 2. A snapshot cannot be resumed, so it first removes what an earlier attempt left.
func (a *attempt) firstCopy(ctx context.Context) error {
	s := a.session
	st := s.Store.State()
	s.SetStep("removing an earlier copy")
	if err := copyschema.DropCopy(ctx, s); err != nil {
		return err
	}
	var p connect.Pair
	defer func() { p.Close() }()
	var err error
	if p.Source, err = s.Source.Connect(ctx); err != nil {
		return err
	}
	if err := follow.DropSlotAndPublication(ctx, p.Source, st); err != nil {
		return err
	}
	s.SetStep("creating the database and the roles")
	if err := copyschema.CreateDatabase(ctx, p.Source, s.Member.Server(), st.Name()); report.IsPermanent(err) {
		return &state.PermanentError{Reason: err.Error()}
	} else if err != nil {
		return err
	}
	// The copy runs under its final name, on which extensions and functions may depend.
	if err := copyschema.PlaceDatabase(ctx, s); err != nil {
		return err
	}
	if p.Target, err = s.Member.Connect(ctx, st.Database, nil); err != nil {
		return err
	}
	t := &transfer.Transfer{Spec: st.Spec, Pair: p, Source: s.Source, Target: s.Member.Server(), Dir: s.Member.ScratchDir(), Publication: st.Name(),
		SetStep: s.SetStep, Prepare: func(ctx context.Context) error { return a.preparer.Prepare(ctx, p) }}
	if err := a.runTransfer(ctx, t); err != nil {
		return t.AfterFailure(ctx, err)
	}
	return nil
}

// runTransfer creates the slot, copies the schema and the rows from its snapshot, and ends the phase.
func (a *attempt) runTransfer(ctx context.Context, t *transfer.Transfer) (err error) {
	s := a.session
	st := s.Store.State()
	if t.Programs, err = s.Member.Programs(ctx); err != nil {
		return err
	}
	defer os.RemoveAll(t.Dir) //nolint:errcheck // the next attempt or agent tries again
	if err := connect.MakeScratchDir(t.Programs, t.Dir); err != nil {
		return fmt.Errorf("create a directory for the dump: %w", err)
	}
	if err := t.ReadSourceSchema(ctx); err != nil {
		return err
	}
	var snap connect.Snapshot
	if !st.Offline {
		s.SetStep("creating the publication")
		if err := follow.Publish(ctx, t.Pair.Source, st.Name()); err != nil {
			return fmt.Errorf("create the publication: %w", err)
		}
		s.SetStep("creating the slot, which waits for the source's open transactions")
		if snap, err = s.Source.CreateSlot(ctx, pgsql.Ident(st.Name())); err != nil {
			return err
		}
	}
	s.Recovered()
	defer a.monitor.Watch(ctx, nil)()
	o, err := t.Run(ctx, snap)
	if err != nil {
		return err
	}
	s.SetStep("gathering statistics")
	failed, err := copyrows.Analyze(ctx, t.Pair.Target, t.Target, t.Spec)
	if err != nil {
		return err
	}
	if err := s.Store.SetDurable(ctx, snap.LSN); err != nil {
		return err
	}
	r := report.Report{Notes: o.Notes}
	r.AddNote("ANALYZE failed for these tables; run it after the cutover", failed)
	return s.Store.Update(ctx, func(st *state.State) {
		st.Phase, st.Baseline, st.Notes = st.WaitingPhase(), o.Baseline, pgsql.Union(st.Notes, r.Notes)
	})
}

// followRows is step 3. It keeps the copy current until the phase changes, and meanwhile runs steps 4 and 5 on request.
func (a *attempt) followRows(ctx context.Context) error {
	s := a.session
	if err := copyschema.PlaceDatabase(ctx, s); err != nil {
		return err
	}
	var background sync.WaitGroup
	defer background.Wait()
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	st := s.Store.State()
	rel, err := follow.Start(ctx, s, &background, end)
	if err != nil {
		return err
	}
	defer a.monitor.Watch(ctx, rel)()
	s.SetStep("")
	s.Recovered()
	for s.Store.State().Phase == st.Phase {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case j := <-a.runner.jobs:
			a.runJob(ctx, j) // verify or switchOver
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

// verify is step 4. It compares the databases while the source takes writes.
func (a *attempt) verify(ctx context.Context, q Request, result *Job) error {
	s := a.session
	a.verified = verification{}
	pairs, closeAll, err := a.cutover.OpenPairs(ctx, q.AllowSuperusers)
	if err != nil {
		return err
	}
	defer closeAll()
	s.SetStep("checking the source")
	if err := a.cutover.CheckBlockers(ctx, pairs[0]); err != nil {
		return err
	}
	if err := a.cutover.CheckOmissions(ctx, pairs[0], q.AcceptLoss); err != nil {
		return err
	}
	if rel := a.monitor.Relay(); rel != nil { // an offline import compares its tables after writes stop
		if result.Tables, err = compare.ReplicatedTables(ctx, s, pairs, rel); err != nil {
			return err
		}
		if _, err := copyrows.SyncUnreplicated(ctx, s, pairs, "ahead of the cutover"); err != nil {
			return err
		}
	}
	a.verified = verification{q.Token, time.Now(), result.Tables}
	return nil
}

// switchOver is step 5. It needs a recent verification with the same token, which it uses up.
func (a *attempt) switchOver(ctx context.Context, q Request, result *Job) error {
	verified := a.verified
	a.verified = verification{}
	if verified.token != q.Token || time.Since(verified.at) > verificationLifetime {
		return report.Refuse("the comparison is out of date: run `holdfast import cutover` again")
	}
	timeout := cmp.Or(q.Timeout, defaultTimeout)
	if a.session.Store.State().Offline {
		timeout = cmp.Or(q.Timeout, defaultOfflineTimeout)
	}
	outcome, err := a.cutover.Run(ctx, a.monitor.Relay(), timeout, q.AllowSuperusers, q.AcceptLoss)
	result.Reopened = outcome.Reopened
	if err != nil {
		return err
	}
	result.Tables, result.GapMS = verified.tables+outcome.Tables, outcome.GapMS
	return nil
}
