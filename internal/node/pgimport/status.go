//go:build linux

package pgimport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/follow"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/relay"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/roles"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

const retainedWALAlarm = 1 << 30

// knownState prefers the latest session's state, which is known to be durable.
func (r *Runner) knownState(ctx context.Context) (state.State, error) {
	r.mu.Lock()
	latest := r.attempt
	r.mu.Unlock()
	if latest != nil {
		return latest.session.Store.State(), nil
	}
	st, err := r.readState(ctx)
	if st.Phase == state.PhaseCleanup { // a failover could still undo it
		st.Phase = state.PhaseCutover
	}
	return st, err
}

// activity is what the runner knows beyond the stored state.
type activity struct {
	step     string
	err      error
	relay    *relay.Status
	observed *follow.Observation
}

// activity contacts the source only if observe is set.
func (r *Runner) activity(observe bool) (a activity, latest *attempt) {
	r.mu.Lock()
	latest = r.attempt
	r.mu.Unlock()
	if latest != nil {
		a.observed = latest.monitor.Latest()
		if observe {
			a.observed = latest.monitor.Observe(true)
		}
		if rel := latest.monitor.Relay(); rel != nil {
			a.relay = new(rel.Status())
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	a.step, a.err = r.step, r.err
	return a, latest
}

func (r *Runner) status(ctx context.Context, observe bool) (Status, error) {
	a, _ := r.activity(observe)
	st, err := r.knownState(ctx)
	if err != nil {
		return Status{}, err
	}
	status := describe(st, a)
	if !observe {
		status.Ready, status.Blockers = false, nil
		return status, nil
	}
	if !st.Phase.Active() && !st.Phase.Opened() {
		return status, nil
	}
	admin, err := r.local.Connect(ctx, "postgres", nil)
	if err != nil {
		return status, err
	}
	defer pgsql.Close(admin)
	if st.Phase == state.PhaseCopying { // the database may vanish while it is measured
		status.CopiedBytes, _ = pgsql.Value[*int64](ctx, admin, "SELECT (SELECT pg_database_size(oid) FROM pg_database WHERE oid = $1)", st.PlacedOID)
		status.DumpBytes = new(dirSize(r.local.ScratchDir()))
	}
	status.RolesWithoutPassword, err = roles.WithoutPassword(ctx, admin, st.Logins)
	return status, err
}

func dirSize(dir string) (size int64) {
	_ = filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if info, err := entry.Info(); err == nil {
			size += info.Size()
		}
		return nil
	})
	return size
}

// describe decides what status shows.
func describe(st state.State, a activity) Status {
	s := Status{Version: state.FormatVersion, Phase: st.Phase}
	if st.Phase == state.PhaseNone {
		return s
	}
	s.Step, s.Source, s.Database, s.Offline, s.Started = a.step, st.Source.String(), st.Database, st.Offline, st.Started
	s.SourceBytes, s.Restarted, s.Error, s.CleanupSQL = st.SourceBytes, st.Restarted, st.Failure, st.Leftovers
	if st.Fence != nil {
		s.ReopenSQL = st.Fence.ReopenStatements(st.Source.Params["dbname"])
		if st.ClosedLimit > 0 { // they run in the closed database
			s.ReopenSQL = append([]string{"SET default_transaction_read_only = off"}, s.ReopenSQL...)
		}
	}
	if st.Phase.Opened() {
		s.Opened = st.Opened
	}
	keepsCopy := st.Phase.Opened() || st.Phase.Active() && st.Phase != state.PhaseAborting
	if keepsCopy {
		s.Notes = st.Notes
		if missing := st.Baseline.Missing(); len(missing) > 0 {
			s.Notes = pgsql.Union(s.Notes, []string{catalog.MissingNote(missing)})
		}
	}
	if len(st.KeptRoles) > 0 {
		s.Notes = []string{"These roles of the import have objects or privileges in other databases, so they stay, without a login or memberships: " +
			pgsql.List(st.KeptRoles) + "."}
	}
	if !st.Phase.Active() {
		return s
	}
	errs := []error{a.err}
	if o := a.observed; o != nil {
		s.LagBytes, s.LagSeconds, s.RetainedWALBytes = o.LagBytes, o.LagSeconds, o.Retained
		errs = append(errs, o.Err)
	}
	if a.relay != nil {
		if e, ok := errors.AsType[*follow.ApplyError](a.relay.Failure); ok {
			s.ApplyError = e.Text
		} else {
			errs = append(errs, a.relay.Failure)
		}
	}
	if err := cmp.Or(errs...); err != nil {
		s.Error = err.Error()
	}
	if st.Phase == st.WaitingPhase() {
		s.Blockers = blockers(st, a, s.Error != "" || s.ApplyError != "")
		s.Ready = len(s.Blockers) == 0
	}
	return s
}

func blockers(st state.State, a activity, failing bool) (reasons []string) {
	streaming := a.relay != nil && a.relay.Streaming
	connected := a.observed != nil && (st.Offline || streaming)
	switch {
	case failing:
		reasons = append(reasons, "the import has an error")
	case !connected:
		reasons = append(reasons, "the import is connecting to the source")
	case !a.observed.CaughtUp:
		reasons = append(reasons, fmt.Sprintf("the target is more than %s behind", follow.ReadyLag))
	}
	if a.observed != nil {
		reasons = append(reasons, a.observed.Blockers...)
	}
	if len(st.Mismatch) > 0 {
		reasons = append(reasons, report.Mismatch(st.Mismatch).Error())
	}
	return reasons
}

func (r *Runner) raiseAlarms() {
	var failing, wal string
	if a, latest := r.activity(false); latest != nil {
		st := latest.session.Store.State()
		st.Baseline = nil // not needed, and possibly large
		status := describe(st, a)
		if len(st.Mismatch) > 0 && st.Phase.Active() {
			status.Error = cmp.Or(status.Error, report.Mismatch(st.Mismatch).Error())
		}
		if text := cmp.Or(status.ApplyError, status.Error); text != "" {
			failing = fmt.Sprintf("the import into %s (%s): %s; see `holdfast import status`", st.Database, st.Phase, text)
		}
		if n := status.RetainedWALBytes; n != nil && *n > retainedWALAlarm {
			wal = fmt.Sprintf("the source keeps %s of WAL for the import into %s: watch its disk, or run `holdfast import abort`", units.Bytes(*n), st.Database)
		}
	}
	r.host.Alarms.Set(alarm.ImportFailing, failing)
	r.host.Alarms.Set(alarm.ImportHoldsWAL, wal)
}

// Active reports whether an import has begun on this primary and not ended.
func (r *Runner) Active(ctx context.Context) (bool, error) {
	st, err := r.knownState(ctx)
	return st.Phase.Active(), err
}

// WouldResume reports whether another server, such as a restored copy, holds an import that has not
// opened its target. c is in the database postgres.
func WouldResume(ctx context.Context, c *pgx.Conn) (bool, error) {
	st, err := state.Read(ctx, c)
	return st.Phase.Active() && !st.Phase.Opened(), err
}
