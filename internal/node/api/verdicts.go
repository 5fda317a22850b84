package api

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// Answer has three values, because unknown is never good.
type Answer string

// The answers.
const (
	Yes     Answer = "yes"
	No      Answer = "no"
	Unknown Answer = "unknown"
)

// Verdict answers a question about the cluster.
type Verdict struct {
	Answer Answer
	Why    string // empty for Yes
}

// PrimaryAlarm returns the text of an alarm on the primary, or "".
func (s *Status) PrimaryAlarm(kind alarm.Kind) string { return s.primaryAlarms()[kind] }

func (s *Status) primaryAlarms() alarm.Active {
	if i := slices.IndexFunc(s.Members, func(m Member) bool { return m.Node == s.Primary }); i >= 0 {
		return s.Members[i].Alarms
	}
	return nil
}

const lockedOutText = "Postgres refuses the primary's agent, which cannot see whether standbys acknowledge commits"

// AgentLockedOut reports whether the primary's agent takes commits for blocked while it cannot query Postgres.
func (s *Status) AgentLockedOut() bool {
	return !s.Electing && s.PrimaryAlarm(alarm.Stalled) != "" && s.PrimaryAlarm(alarm.AgentSQL) != ""
}

// writesFail says why a primary that admits clients cannot commit, or returns "".
func (l *Local) writesFail() string {
	if why := cmp.Or(l.Postgres.WritesFail(), l.Alarms[alarm.LoginsFail]); why != "" {
		return why
	}
	switch {
	case l.Open && l.Postgres.ReloadRejected && !l.Postgres.AcceptsClients:
		return "Postgres has not loaded the client rules, so new connections may be rejected"
	case l.Unproven == ProbesFail:
		return "test commits time out or fail, so Postgres or its disk hangs"
	case l.CommitsBlocked && l.Alarms[alarm.AgentSQL] != "":
		return lockedOutText
	case l.CommitsBlocked:
		return "too few standbys acknowledge commits"
	}
	return ""
}

// RefusesClients says why health checks, metrics and proxies must not take a primary that admits
// clients for writable, or returns "". Status.Writes is never Yes then.
func (l *Local) RefusesClients() string {
	return cmp.Or(l.writesFail(), l.Alarms.First(func(r alarm.Definition) bool { return r.Unroutes }))
}

// Writes says whether a commit would succeed.
func (s *Status) Writes() Verdict {
	why := "the cluster state is unknown"
	if len(s.Waiting) > 0 {
		why = s.Waiting[0]
	}
	if s.Known && !s.Open && !s.Majority() {
		why = s.Asked + " cannot reach a majority of the members"
	}
	switch {
	case !s.Known || !s.Open && !s.Majority() || s.primaryUnheard():
		return Verdict{Unknown, why}
	case s.AgentLockedOut():
		return Verdict{Unknown, lockedOutText}
	case !s.Open || s.Electing:
		return Verdict{No, why}
	}
	if why := s.primaryAlarms().Blocking(alarm.Writes); why != "" {
		return Verdict{No, why}
	}
	if s.PrimaryAlarm(alarm.ExtensionMissing) != "" {
		return Verdict{Unknown, "the primary lacks an extension's files, and statements that need them fail"}
	}
	if s.Unproven {
		return Verdict{Unknown, "the primary's agent has not seen a commit lately"}
	}
	return Verdict{Answer: Yes}
}

// primaryUnheard reports whether only the asked member may be missing the primary. If the Raft leader
// missed it too, there would be an election.
func (s *Status) primaryUnheard() bool {
	heardLeader := slices.ContainsFunc(s.Members, func(m Member) bool { return m.Leads })
	return !s.Electing && !s.Paused && s.Degraded == nil && slices.ContainsFunc(s.Members, func(m Member) bool {
		return m.Node == s.Primary && !m.Answers && !m.Fenced && (heardLeader || s.othersHaveQuorum())
	})
}

func (s *Status) othersHaveQuorum() bool {
	return slices.ContainsFunc(s.Members, func(m Member) bool {
		return m.Answers && m.Node != s.Asked && m.Alarms[alarm.NoQuorum] == ""
	})
}

// HasStandbys reports whether the cluster is meant to fail over at all.
func (s *Status) HasStandbys() bool {
	return slices.ContainsFunc(s.Members, func(m Member) bool { return m.Role == RoleStandby })
}

// Single reports whether only one member holds the data.
func (s *Status) Single() bool {
	return s.Known && !slices.ContainsFunc(s.Members, func(m Member) bool { return m.Role != RoleWitness && m.Node != s.Primary })
}

// AlarmKinds returns a member's alarms for display, sorted. A single node is always degraded,
// which is no fault there; describeSingle says what it means.
func (s *Status) AlarmKinds(m Member) []alarm.Kind {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m.Alarms)), func(kind alarm.Kind) bool { return kind == alarm.Degraded && s.Single() })
}

// describeSingle says what one node does not protect against.
func (s *Status) describeSingle() {
	if !s.Single() {
		return
	}
	loss := "you must restore a backup, and commits that were not yet archived are lost"
	if s.Archive.URL == "" && !s.Archive.Command {
		loss = "all data is lost"
	}
	s.Warnings = append(s.Warnings, s.Primary+" is the only node with data, so nothing takes over: the database is down during each of its restarts, "+
		"upgrades and outages. If its disk is lost, "+loss+". For automatic failover, grow to three members")
}

// Failover says whether writes would resume by themselves after the loss of the primary.
func (s *Status) Failover() Verdict {
	switch {
	case s.FailoverReady && s.ExpectedFailover != nil && s.ExpectedFailover.Seconds == nil:
		return Verdict{Unknown, "it would take " + s.ExpectedFailover.String()}
	case s.FailoverReady:
		return Verdict{Answer: Yes}
	case !s.Known || s.FailoverReason == "":
		return Verdict{Unknown, "the cluster state is unknown"}
	case !s.HasStandbys():
		return Verdict{No, "the cluster has no standby"}
	}
	return Verdict{No, s.FailoverReason}
}

// Restore says whether the latest commits could be restored from the archive.
func (s *Status) Restore() Verdict {
	a := s.Archive
	fault := cmp.Or(s.primaryAlarms().Blocking(alarm.Restore), a.Error, a.Failure)
	switch why := cmp.Or(a.Unrestorable, fault); {
	case !s.Known:
		return Verdict{Unknown, "the cluster state is unknown"}
	case a.URL == "" && a.Command:
		return Verdict{Unknown, "your archive_command takes the backups, so holdfast cannot check them"}
	case a.URL == "":
		return Verdict{No, "there is no archive, so there are no backups"}
	case why != "" && !s.Open && a.LagSeconds == nil && a.Backups > 0 && a.Unrestorable+a.Failure == "" && a.Diverged == nil:
		return Verdict{Unknown, "the archive was complete when a primary last checked it, but " + a.Unarchived()}
	case a.Unrestorable == BackupsNotListed && (!s.Open || fault == "") && a.Diverged == nil:
		return Verdict{Unknown, "no running primary has listed the backups"}
	case a.Unrestorable == BackupsNotListed && fault != "":
		return Verdict{No, fault}
	case why != "":
		return Verdict{No, why}
	case a.Drained && a.Backups > 0:
	case a.LagSeconds == nil || a.CompleteUntil.IsZero():
		return Verdict{Unknown, "no primary is checking the archive"}
	case a.Backups == 0:
		return Verdict{No, "no base backup is known yet"}
	}
	return Verdict{Answer: Yes}
}

// describeNotifications warns of a cluster that nobody would hear from.
func (s *Status) describeNotifications(answers []*Local) {
	var without []string
	notifies, heard := false, false
	for _, l := range answers {
		switch {
		case l == nil || l.Notify == nil: // it may be the one that notifies or is scraped
			heard = true
		case len(l.Notify.Receivers) > 0:
			notifies = true
		default:
			without, heard = append(without, string(l.Node)), heard || l.Scraped
		}
	}
	if notifies && len(without) > 0 {
		s.Warnings = append(s.Warnings, "notify is not set on "+strings.Join(without, ", ")+", so nobody is told if the other members are lost: add it to node.yaml and run `holdfast config reload`")
	} else if !notifies && !heard {
		s.Warnings = append(s.Warnings, "nobody would hear of an alarm: set notify in node.yaml on every member, or scrape /metrics")
	}
}
