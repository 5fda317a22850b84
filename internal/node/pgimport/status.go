//go:build linux

package pgimport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/relay"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

var (
	alarmFailing = alarm.Define("import-failing")
	alarmWAL     = alarm.Define("import-holds-wal")
)

const retainedWALAlarm = 1 << 30

// knownState prefers the latest session's state, which is known to be durable.
func (r *Runner) knownState(ctx context.Context) (state, error) {
	r.mu.Lock()
	latest := r.attempt
	r.mu.Unlock()
	if latest != nil {
		return latest.session.store.state(), nil
	}
	st, err := r.readState(ctx)
	if st.Phase == PhaseCleanup { // a failover could still undo it
		st.Phase = PhaseCutover
	}
	return st, err
}

// activity is what the runner knows beyond the stored state.
type activity struct {
	step     string
	err      error
	relay    *relay.Status
	observed *observation
}

// activity contacts the source only if observe is set.
func (r *Runner) activity(observe bool) (a activity, latest *attempt) {
	r.mu.Lock()
	latest = r.attempt
	r.mu.Unlock()
	if latest != nil {
		if a.observed = latest.monitor.lastObservation(); observe {
			a.observed = latest.monitor.observe(true)
		}
		if rel := latest.monitor.currentRelay(); rel != nil {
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
	admin, err := r.local.connect(ctx, "postgres", nil)
	if err != nil {
		return status, err
	}
	defer closeConn(admin)
	if st.Phase == PhaseCopying { // the database may vanish while it is measured
		status.CopiedBytes, _ = value[*int64](ctx, admin, "SELECT (SELECT pg_database_size(oid) FROM pg_database WHERE oid = $1)", st.PlacedOID)
		status.DumpBytes = new(dirSize(r.local.scratchDir()))
	}
	status.RolesWithoutPassword, err = rolesWithoutPassword(ctx, admin, st.Logins)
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
func describe(st state, a activity) Status {
	s := Status{Version: formatVersion, Phase: st.Phase}
	if st.Phase == PhaseNone {
		return s
	}
	s.Step, s.Source, s.Database, s.Offline, s.Started = a.step, st.Source.String(), st.Database, st.Offline, st.Started
	s.SourceBytes, s.Restarted, s.Error, s.CleanupSQL = st.SourceBytes, st.Restarted, st.Failure, st.Leftovers
	if st.Fence != nil {
		s.ReopenSQL = st.Fence.reopenStatements(st.Source.Params["dbname"])
		if st.ClosedLimit > 0 { // they run in the closed database
			s.ReopenSQL = append([]string{"SET default_transaction_read_only = off"}, s.ReopenSQL...)
		}
	}
	if st.Phase.Opened() {
		s.Opened = st.Opened
	}
	if st.Phase.Opened() || st.Phase.Active() && st.Phase != PhaseAborting {
		s.Notes = st.Notes
		if missing := st.Baseline.missing(); len(missing) > 0 {
			s.Notes = union(s.Notes, []string{missingNote(missing)})
		}
	}
	if len(st.KeptRoles) > 0 {
		s.Notes = []string{"These roles of the import have objects or privileges in other databases, so they stay, without a login or memberships: " + list(st.KeptRoles) + "."}
	}
	if !st.Phase.Active() {
		return s
	}
	errs := []error{a.err}
	if o := a.observed; o != nil {
		s.LagBytes, s.LagSeconds, s.RetainedWALBytes = o.lagBytes, o.lagSeconds, o.retained
		errs = append(errs, o.err)
	}
	if a.relay != nil {
		if e, ok := errors.AsType[*applyError](a.relay.Failure); ok {
			s.ApplyError = e.text
		} else {
			errs = append(errs, a.relay.Failure)
		}
	}
	if err := cmp.Or(errs...); err != nil {
		s.Error = err.Error()
	}
	if st.Phase == st.waitingPhase() {
		s.Blockers = blockers(st, a, s.Error != "" || s.ApplyError != "")
		s.Ready = len(s.Blockers) == 0
	}
	return s
}

func blockers(st state, a activity, failing bool) (reasons []string) {
	switch {
	case failing:
		reasons = append(reasons, "the import has an error")
	case a.observed == nil || !st.Offline && (a.relay == nil || !a.relay.Streaming):
		reasons = append(reasons, "the import is connecting to the source")
	case !a.observed.caughtUp:
		reasons = append(reasons, fmt.Sprintf("the target is more than %s behind", readyLag))
	}
	if a.observed != nil {
		reasons = append(reasons, a.observed.blockers...)
	}
	if len(st.Mismatch) > 0 {
		reasons = append(reasons, mismatch(st.Mismatch).Error())
	}
	return reasons
}

func (r *Runner) raiseAlarms() {
	var failing, wal string
	if a, latest := r.activity(false); latest != nil {
		st := latest.session.store.state()
		st.Baseline = nil // not needed, and possibly large
		status := describe(st, a)
		if len(st.Mismatch) > 0 && st.Phase.Active() {
			status.Error = cmp.Or(status.Error, mismatch(st.Mismatch).Error())
		}
		if text := cmp.Or(status.ApplyError, status.Error); text != "" {
			failing = fmt.Sprintf("the import into %s (%s): %s; see `holdfast import status`", st.Database, st.Phase, text)
		}
		if n := status.RetainedWALBytes; n != nil && *n > retainedWALAlarm {
			wal = fmt.Sprintf("the source keeps %s of WAL for the import into %s: watch its disk, or run `holdfast import abort`", units.Bytes(*n), st.Database)
		}
	}
	r.host.Alarms.Set(alarmFailing, failing)
	r.host.Alarms.Set(alarmWAL, wal)
}

// Active reports whether an import has begun on this primary and not ended.
func (r *Runner) Active(ctx context.Context) (bool, error) {
	st, err := r.knownState(ctx)
	return st.Phase.Active(), err
}
