package faults

import (
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// This file turns the effects of planned work into information.

// The effects of a member that is away, and of a primary that is away.
var (
	withoutStandby = []alarm.Kind{alarm.FailoverNotReady, alarm.Degraded, alarm.ZoneDegraded}
	withoutPrimary = []alarm.Kind{alarm.NoWrites, alarm.ProxyFailing, alarm.Stalled, alarm.NoPromotion, alarm.ShutdownBlocked, alarm.AppRole, alarm.ArchiveFailing, alarm.ArchiveNotShared}
)

// expects reports whether a plan accounts for a fault.
func expects(s api.Status, p api.Plan, f notify.Fault) bool {
	own, all := f.Node == p.Node, p.Kind == api.PlanUpgrade && !p.Back
	switch {
	case p.Kind == api.PlanRollback:
		return expectsOfRollback(s, f)
	case f.Kind == alarm.MemberDown:
		return own && p.Kind == api.PlanStop && !p.Back || all && s.Upgrade.Active()
	case f.Kind == alarm.NoMajority:
		return (s.Stopped() || s.WasStopped) && p.Kind == api.PlanStop && !p.Back
	case f.Kind == alarm.StandbyDown, f.Kind == alarm.ShutdownBlocked && own:
		return own || all || p.Kind == api.PlanSwitchover
	case f.Kind == alarm.ArchiveFailing && s.Archive.Failure != "": // a primary has tried, so its absence is not the cause
		return all
	case f.Kind == alarm.ArchiveUnrestorable:
		return p.Kind == api.PlanUpgrade && s.Archive.LastBackup.IsZero()
	case f.Kind == alarm.FailoverNotReady && p.Kind == api.PlanPause:
		return true
	case slices.Contains(withoutStandby, f.Kind):
		return p.Kind != api.PlanPause && (p.Kind != api.PlanUpgrade || all)
	case slices.Contains(withoutPrimary, f.Kind):
		return all || p.Node == s.Primary && !leftWithoutSuccessor(s, p) || p.Kind == api.PlanSwitchover || s.WasStopped
	}
	return false
}

// expectsOfRollback allows for the standbys to follow after writes have reopened. A member that is
// down then is a fault, and explains its own effects.
func expectsOfRollback(s api.Status, f notify.Fault) bool {
	switch {
	case f.Kind == alarm.MemberDown, f.Kind == alarm.NoMajority: // the agents restart
		return s.Rollback.Active()
	case f.Kind == alarm.ArchiveFailing && s.Archive.Failure != "":
		return false
	case slices.Contains(withoutPrimary, f.Kind):
		return s.Rollback.Active()
	}
	return f.Kind == alarm.StandbyDown || slices.Contains(withoutStandby, f.Kind)
}

// leftWithoutSuccessor reports whether a stop of the primary should have ended in a switchover, and has not.
func leftWithoutSuccessor(s api.Status, p api.Plan) bool {
	gone := slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Node == p.Node && !m.Answers && !m.Fenced })
	return p.Kind == api.PlanStop && gone && s.HasStandbys()
}

// markPlanned lowers the faults that a plan accounts for, unless another fault explains them too.
func markPlanned(s api.Status, all []notify.Fault) {
	plans := make([]*api.Plan, len(all))
	for i, f := range all {
		inTime := slices.IndexFunc(s.Planned, func(p api.Plan) bool { return !p.Overdue() && expects(s, p, f) })
		late := slices.IndexFunc(s.Planned, func(p api.Plan) bool { return expects(s, p, f) })
		if inTime >= 0 {
			plans[i] = &s.Planned[inTime]
		} else if late >= 0 && f.Node == s.Planned[late].Node {
			all[i].Text += fmt.Sprintf("; the planned %s has taken more than %s", name(s, s.Planned[late]), limit(s.Planned[late]))
		}
	}
	explains := explainer(s)
	for changed := true; changed; {
		changed = false
		for i, cause := range all {
			for j, f := range all {
				if plans[i] == nil && plans[j] != nil && explains(cause, f) {
					plans[j], changed = nil, true
				}
			}
		}
	}
	for i, p := range plans {
		if f := &all[i]; p != nil {
			f.Severity, f.Planned = alarm.Info, string(p.Kind)
			f.Action = fmt.Sprintf("None. This is the planned %s. It counts as a fault if it takes more than %s.", name(s, *p), limit(*p))
		}
	}
}

// excused returns the verdicts that only planned work blocks.
func excused(all []notify.Fault, s api.Status) (v alarm.Verdicts) {
	for _, p := range s.Planned {
		for _, kind := range []alarm.Kind{alarm.NoWrites, alarm.FailoverNotReady, alarm.ArchiveUnrestorable} {
			if r := kind.Definition(); !p.Overdue() && expects(s, p, notify.Fault{Kind: kind}) {
				v |= r.Blocks
			}
		}
	}
	for _, f := range all {
		if f.Planned == "" {
			v &^= f.Blocks
		}
	}
	if s.Stopped() || s.WasStopped { // a stop completes the archive, unless the archive fails
		v &^= alarm.Restore
	}
	return v
}

// PlanNotes describes the planned work that accounts for a fault.
func PlanNotes(s api.Status) (notes []string) {
	all := Of(s)
	for _, p := range s.Planned {
		isPartOfStop := p.Kind == api.PlanFence && s.Stopped() && p.Node != s.Primary
		if !p.Overdue() && !isPartOfStop && slices.ContainsFunc(all, func(f notify.Fault) bool { return f.Planned == string(p.Kind) && expects(s, p, f) }) {
			notes = append(notes, fmt.Sprintf("the planned %s began %s ago, and counts as a fault after %s", name(s, p), p.Age.Round(time.Second), limit(p)))
		}
	}
	return notes
}

// name calls a plan by the command that began it. `cluster stop` fences every member.
func name(s api.Status, p api.Plan) string {
	if p.Kind == api.PlanFence && s.Stopped() && s.HasStandbys() {
		return "cluster stop"
	}
	return p.String()
}

func limit(p api.Plan) string {
	if d := p.Kind.Limit(); d > time.Minute {
		return fmt.Sprintf("%.0f minutes", d.Minutes())
	}
	return "a minute"
}
