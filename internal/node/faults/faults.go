// Package faults turns a cluster's status into what people should be told.
package faults

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// clock is how messages give a time.
const clock = time.TimeOnly + " MST"

// The sources of faults, besides the members' names.
const (
	byMajority = "(majority)"
	byPrimary  = "(primary)"
)

// byStream is the source of a standby's replication, which cannot be judged without it and a primary.
func byStream(node string) string { return "(stream)/" + node }

// newFault returns a fault on a node, which may be empty.
func newFault(kind alarm.Kind, node, source, text string) notify.Fault {
	f := notify.NewFault(kind, node, source, text)
	if kind.Definition().Global && node != "" {
		f.Source = byPrimary // it moves with the primary
	} else if node != "" {
		f.Key += "/" + node
	}
	return f
}

// mayHinderFailover is false for a warning of what would happen later, such as at a restart.
func mayHinderFailover(s api.Status, f notify.Fault) bool {
	i := slices.IndexFunc(s.Members, func(m api.Member) bool { return m.Node == f.Node && m.Alarms[f.Kind] != "" })
	switch {
	case i < 0: // one that has ended stays with its symptoms
	case f.Kind == alarm.ConfigInvalid, f.Kind == alarm.DataDirectory:
		return s.Members[i].Problem != "" && s.Members[i].Role == api.RoleStandby
	case f.Kind == alarm.CertExpiry:
		return slices.ContainsFunc(s.Members[i].Certificates, func(c api.Certificate) bool { return c.CutsOff(time.Now()) })
	}
	return f.Node != s.Primary || !f.Kind.Definition().HindersOnStandby
}

// explainer returns the test of whether one fault can be the cause of another.
func explainer(s api.Status) func(cause, symptom notify.Fault) bool {
	return func(cause, symptom notify.Fault) bool {
		standbyFault := cause.Node != "" && cause.Node != s.Primary && !cause.Kind.Definition().Global
		needsPrimary := symptom.Kind == alarm.ArchiveFailing || symptom.Kind == alarm.NoWrites && !s.Electing
		if symptom.Kind == alarm.FailoverNotReady && !mayHinderFailover(s, cause) {
			return false
		}
		if cause.Kind.Definition().Unroutes && cause.Node == s.Primary && symptom.Kind == alarm.ProxyFailing {
			return true
		}
		return notify.Explains(cause, symptom) && (!needsPrimary || !standbyFault || cause.Planned != "")
	}
}

// Incidents returns the faults that last, grouped by their causes.
func Incidents(s api.Status) []notify.Incident { return notify.Incidents(Of(s), explainer(s)) }

// Of returns the faults that last, each once.
func Of(s api.Status) (all []notify.Fault) {
	var down []string
	for _, m := range s.Members {
		if !m.Answers && !m.Leaving {
			down = append(down, m.Node)
		}
	}
	switch writes := s.Writes(); {
	case !s.Majority():
		all = append(all, newFault(alarm.NoMajority, "", "", fmt.Sprintf("%s cannot reach a majority of the members: no answer from %s", s.Asked, strings.Join(down, ", "))))
	case !s.Known && len(s.Members) == 1:
		all = append(all, newFault(alarm.NoWrites, "", byMajority, "the cluster accepts no writes: "+writes.Why))
	case !s.Known:
		all = append(all, newFault(alarm.NoMajority, "", "", writes.Why))
	case writes.Answer == api.No && (!s.Open || s.Electing):
		all = append(all, newFault(alarm.NoWrites, "", byMajority, "the cluster accepts no writes: "+writes.Why))
	}
	for _, m := range s.Members {
		all = append(all, memberFaults(s, m)...)
	}
	for _, p := range s.Proxies {
		if p.Connected && p.Problem != "" && s.Open {
			all = append(all, newFault(alarm.ProxyFailing, p.Host, byPrimary, fmt.Sprintf("proxy %s on %s: %s", p.Name, p.Host, p.Problem)))
		}
	}
	for i, f := range all {
		all[i] = fit(s, f)
	}
	seen := map[string]bool{}
	all = slices.DeleteFunc(all, func(f notify.Fault) bool {
		repeated := seen[f.Key]
		seen[f.Key] = true
		return repeated
	})
	markPlanned(s, all)
	return all
}

func memberFaults(s api.Status, m api.Member) (all []notify.Fault) {
	switch replicates := m.Role == api.RoleStandby || m.Role == api.RoleReader; {
	case m.Leaving:
	case !m.Answers && s.Majority():
		all = append(all, newFault(alarm.MemberDown, m.Node, byMajority, fmt.Sprintf("the agent on %s (%s) does not answer: %s", m.Node, m.Address, m.Error)))
	case m.Answers && replicates && m.State != api.StateStreaming && s.Open && !m.Learner:
		all = append(all, newFault(alarm.StandbyDown, m.Node, byStream(m.Node), fmt.Sprintf("%s does not replicate: it is %s", m.Node, m.State.Label())))
	}
	for _, kind := range slices.Sorted(maps.Keys(m.Alarms)) {
		r := kind.Definition()
		if kind == alarm.NotifyFailing || kind == alarm.NoQuorum && (!s.Majority() || !s.Known) || r.NeedsStandby && !s.HasStandbys() {
			continue
		}
		if strings.HasPrefix(string(kind), "archive-") && r.Global && m.Node != s.Primary && (s.Open || s.Writes().Answer == api.Unknown && s.Majority()) {
			continue // a standby raises these when it does not hear the primary, which knows better
		}
		all = append(all, newFault(kind, m.Node, m.Node, m.Alarms[kind]))
	}
	for _, failure := range m.Notify.Failures {
		if failure.Serious() {
			f := newFault(alarm.NotifyFailing, m.Node, m.Node, fmt.Sprintf("%s cannot deliver to notify.%s: %s", m.Node, failure.Channel, failure.Error))
			f.Key, f.Except = string(f.Kind)+"/"+string(failure.Channel), failure.Channel
			all = append(all, f)
		}
	}
	return all
}

const (
	// startGrace is how long a restarted agent may take to raise its alarms again.
	startGrace = 20 * time.Second
	// bootstrapGrace is how long a new cluster may take to get its standbys and first backup.
	bootstrapGrace = 5 * time.Minute
	// singleGrace is how long the only node with data may take to start Postgres.
	singleGrace = time.Minute
	// archiveGrace is how long a primary may take to read the archive after a cold start.
	archiveGrace = time.Minute
	// briefDamage is how long pages-damaged may last without being told.
	briefDamage = 30 * time.Second
	// eventAge keeps a member that was away from telling old news.
	eventAge = time.Hour
)

// Past is what the observing agent remembers.
type Past struct {
	Since   time.Time // earlier primary changes are not told
	WasOpen bool      // it has seen the cluster accept writes
}

// Observe returns what a member's notifier needs. answers are in the order of s.Members.
func Observe(s api.Status, answers []*api.Local, past Past, now time.Time) notify.Observation {
	o := notify.Observation{Faults: Of(s), Explains: explainer(s)}
	o.Unhealthy = unhealthy(s, excused(o.Faults, s))
	if !s.Known || !s.Majority() {
		o.Silent = append(o.Silent, byMajority)
	}
	peers, isNew := &o.Before, s.Epoch <= 1
	for i, m := range s.Members {
		l := answers[i]
		if l == nil || l.Uptime != 0 && l.Uptime < startGrace {
			o.Silent = append(o.Silent, m.Node)
			if m.Node == s.Primary {
				o.Silent = append(o.Silent, byPrimary)
			}
		}
		if l == nil || !s.Open {
			o.Silent = append(o.Silent, byStream(m.Node))
		}
		if m.Node == s.Asked {
			peers, isNew = &o.After, isNew && l != nil && l.Uptime < bootstrapGrace
		} else if l != nil && l.Notify != nil {
			*peers = append(*peers, *l.Notify)
		}
	}
	if !s.Open {
		o.Silent = append(o.Silent, byPrimary)
	}
	if isNew {
		o.Faults = slices.DeleteFunc(o.Faults, func(f notify.Fault) bool { return isBootstrap(s, answers, past, f) })
	}
	unread := archiveIsUnread(s, answers)
	if unread || s.Archive.Unrestorable == api.BackupsNotListed {
		o.Silent = append(o.Silent, string(alarm.ArchiveUnrestorable))
	}
	o.Faults = slices.DeleteFunc(o.Faults, func(f notify.Fault) bool { return unread && f.Kind == alarm.ArchiveUnrestorable })
	for _, p := range s.Failovers {
		over := p.Opened != nil || s.Open // only the new primary knows Opened, and it may be gone
		if over && p.To != "" && p.From != "" && p.From != p.To && p.At.After(past.Since) && now.Sub(p.At) < eventAge {
			o.Faults = append(o.Faults, primaryChange(s, p))
		}
	}
	if l := s.Archive.LastLoss; l != nil && now.Sub(l.At) < eventAge {
		o.Faults = append(o.Faults, archiveLoss(*l))
	}
	if b := s.Rollback; b.EndedWithin(eventAge, now) {
		o.Faults = append(o.Faults, rolledBack(b))
	}
	for _, l := range answers {
		if l != nil && l.Undone != nil && now.Sub(l.Undone.At) < eventAge {
			o.Faults = append(o.Faults, undone(*l.Undone))
		}
	}
	if isPatchDue(s, now) {
		o.Faults = append(o.Faults, patchWaiting(s))
	}
	for _, m := range s.Members {
		if p := m.Pages; p != nil && !p.Damaged() && now.Sub(p.Latest.Found) < eventAge && p.Doubt.Until.Sub(p.Latest.Found) < briefDamage {
			o.Faults = append(o.Faults, damageGone(m.Node, p.Latest))
		}
	}
	return o
}

// isPatchDue reports whether a minor release has just become overdue. A rollout that has failed has an alarm instead.
func isPatchDue(s api.Status, now time.Time) bool {
	d := s.Patching
	if d == nil || len(d.Pending) == 0 || now.Before(d.Due) || now.Sub(d.Due) >= eventAge {
		return false
	}
	return !slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Packages != nil && (m.Packages.Failed != "" || m.Packages.Working) })
}

func patchWaiting(s api.Status) notify.Fault {
	f := newFault(alarm.PatchWaiting, "", "", s.WaitingRelease()+", because "+cmp.Or(s.PatchObstacle(), "the window has closed before their turn"))
	f.Key, f.Event = fmt.Sprintf("%s/%s", alarm.PatchWaiting, s.Patching.Version), true
	return f
}

func rolledBack(b *api.Rollback) notify.Fault {
	f := newFault(alarm.RolledBack, "", "", b.Outcome())
	f.Key, f.Event = fmt.Sprintf("%s/%d", alarm.RolledBack, b.Since), true
	return f
}

func undone(u api.Undone) notify.Fault {
	f := newFault(alarm.Undone, "", "", fmt.Sprintf("at %s, %s", u.At.UTC().Format(clock), u.Text))
	f.Key, f.Event = fmt.Sprintf("%s/%d", alarm.Undone, u.At.UnixMilli()), true
	return f
}

func damageGone(node string, damage api.PageFinding) notify.Fault {
	f := newFault(alarm.DamageGone, node, node, fmt.Sprintf("%s had damage at %s, which is gone now: %s", node, damage.Found.UTC().Format(clock), damage))
	f.Key, f.Event = fmt.Sprintf("%s/%d", f.Key, damage.Found.UnixMilli()), true
	return f
}

func archiveLoss(l api.ArchiveLoss) notify.Fault {
	f := newFault(alarm.ArchiveDamaged, "", "", fmt.Sprintf("at %s, %s", l.At.UTC().Format(clock), l.Text))
	f.Key, f.Event = fmt.Sprintf("%s/%d", alarm.ArchiveDamaged, l.At.UnixMilli()), true
	if l.Repaired {
		f.Severity, f.Meaning = alarm.Warning, "The latest commits can be restored again. Older objects may be missing too."
	}
	return f
}

// isBootstrap reports whether f is only a step in the creation of a cluster.
func isBootstrap(s api.Status, answers []*api.Local, past Past, f notify.Fault) bool {
	if !s.Known {
		firstElection := !past.WasOpen && s.Majority() && !s.NoQuorum
		return firstElection || slices.ContainsFunc(answers, func(l *api.Local) bool { return l != nil && l.Startup != "" })
	}
	noStandbyYet := s.Degraded != nil && s.Degraded.Since.IsZero()
	cloning := func(m api.Member) bool {
		return m.Answers && m.Role != api.RoleWitness && m.Failed == nil && (m.LSN == "" || m.Copying != nil)
	}
	switch f.Kind {
	case alarm.NoWrites:
		return noStandbyYet && s.Phase != "" && !past.WasOpen && primaryStarts(s, answers)
	case alarm.Degraded, alarm.FailoverNotReady, alarm.Stalled, alarm.ZoneDegraded:
		return noStandbyYet
	case alarm.StandbyDown:
		return noStandbyYet || slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Node == f.Node && cloning(m) })
	case alarm.ArchiveUnrestorable:
		return s.Archive.LastBackup.IsZero()
	}
	return false
}

// archiveIsUnread reports whether a primary that has just started may not have listed its backups yet.
func archiveIsUnread(s api.Status, answers []*api.Local) bool {
	i := slices.IndexFunc(s.Members, func(m api.Member) bool { return m.Node == s.Primary })
	return s.Archive.LastBackup.IsZero() && i >= 0 && answers[i] != nil && answers[i].Uptime != 0 && answers[i].Uptime < archiveGrace
}

// primaryStarts reports whether the primary may still be on its way to its first commit.
func primaryStarts(s api.Status, answers []*api.Local) bool {
	i := slices.IndexFunc(s.Members, func(m api.Member) bool { return m.Node == s.Primary })
	if i < 0 || answers[i] == nil || s.Members[i].Fenced {
		return false
	}
	return !s.Single() || s.Members[i].LSN == "" || answers[i].Uptime < singleGrace
}

func primaryChange(s api.Status, p api.Phases) notify.Fault {
	text := fmt.Sprintf("%s replaced %s as the primary at %s", p.To, p.From, p.At.UTC().Format(clock))
	if p.Opened != nil {
		text += fmt.Sprintf(", and accepted writes after %.1f s", *p.Opened/1000)
	}
	for _, m := range s.Members {
		if m.Node == p.From && m.Crash != nil && p.At.Sub(m.Crash.At).Abs() < time.Minute && !p.Planned {
			text += ". On " + m.Node + ", " + m.Crash.Text
		}
	}
	if p.Forced {
		text += ". That failover was forced, and may have lost acknowledged commits"
	}
	if len(s.Unlogged) > 0 {
		text += ". That emptied the unlogged tables, such as " + strings.Join(s.Unlogged, ", ")
	}
	f := newFault(alarm.PrimaryChanged, "", "", text)
	f.Key, f.Event = fmt.Sprintf("%s/%d/%s", alarm.PrimaryChanged, p.Epoch, p.To), true
	if p.Forced {
		f.Meaning = "This failover was forced. Acknowledged commits that neither " + p.To + " nor the archive had are lost, also those of subscriptions."
		f.Action = "If " + p.From + " returns, `holdfast status` shows where it has saved their WAL. See docs/cluster/disaster-recovery.md."
	}
	if p.Planned {
		f.Severity, f.Planned, f.Meaning, f.Action = alarm.Info, string(api.PlanSwitchover), "Every commit was kept.", "None. This was a planned switchover."
		if len(s.Unlogged) > 0 {
			f.Meaning, f.Action = "Every commit to a logged table was kept.", "Refill those tables if the application needs their rows. This was a planned switchover."
		}
	}
	return f
}

// unhealthy says why the uptime service must not be called.
func unhealthy(s api.Status, excused alarm.Verdicts) string {
	s.FailoverReady = s.FailoverReady || s.OnlyRestartFails // that is a warning, and a missing ping wakes somebody
	writes, restore, failover := s.Writes(), s.Restore(), s.Failover()
	if s.Archive.URL == "" && s.Archive.Command { // all that holdfast can know is that it succeeds
		restore.Why = s.PrimaryAlarm(alarm.ArchiveCommandFailing)
	}
	if len(s.Members) == 1 {
		excused |= alarm.Failover
	}
	if s.Archive.URL == "" && !s.Archive.Command {
		excused &^= alarm.Restore
	}
	prefixed := func(which alarm.Verdicts, prefix string, v api.Verdict) string {
		if v.Why == "" || excused&which != 0 {
			return ""
		}
		return prefix + v.Why
	}
	return cmp.Or(prefixed(alarm.Writes, "writes may fail: ", writes), prefixed(alarm.Restore, "a restore may fail: ", restore),
		prefixed(alarm.Failover, "a failover would not work: ", failover))
}

// CrashNotes names the recent crashes of Postgres.
func CrashNotes(s api.Status, now time.Time) (notes []string) {
	for _, m := range s.Members {
		if m.Crash != nil && now.Sub(m.Crash.At) < eventAge {
			notes = append(notes, fmt.Sprintf("%s: at %s, %s", m.Node, m.Crash.At.UTC().Format(clock), m.Crash.Text))
		}
	}
	return notes
}
