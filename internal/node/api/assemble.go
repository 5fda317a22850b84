package api

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

func lsn(l cluster.LSN) string { return wal.LSN(l).String() }

// MembersOf returns a status line for each member, with what the member list says.
func MembersOf(roster cluster.Membership) []Member {
	var out []Member
	for _, m := range roster.Hosts {
		x := Member{Node: string(m.Name), Zone: m.Zone, Address: m.Address, Postgres: m.Postgres, Role: RoleStandby}
		switch {
		case m.Witness:
			x.Role = RoleWitness
		case m.Reader:
			x.Role = RoleReader
		}
		out = append(out, x)
	}
	return out
}

// Assemble is status without asking: the newest cluster state that anybody knows, and
// each member's own word.
func Assemble(name, asked string, members []Member, answers []*Local, errs []error) Status {
	s := Status{Cluster: name, Asked: asked, S: []string{}, Waiting: []string{}, Failovers: []Phases{}}
	var r cluster.ClusterState
	for _, l := range answers {
		if l != nil && l.Known && (!s.Known || l.ClusterState.Version > r.Version) {
			r, s.Known = l.ClusterState, true
		}
	}
	s.Epoch, s.Primary, s.Electing, s.Timeline = uint64(r.Epoch), string(r.Primary.Node), s.Known && r.Electing(), uint32(r.Timeline)
	s.K, s.WantK, s.Paused, s.Mode = r.K, r.WantK, r.Paused, "preferred"
	s.ModeIsDefault = r.ModeIsDefault
	if r.Mode == cluster.Required {
		s.Mode = "required"
	}
	s.Quorum, _ = r.Quorum()
	s.Upgrade, s.Rollback, s.Planned = upgradeOf(r.Upgrade), rollbackOf(r.Rollback), mergePlans(answers)
	for _, m := range r.S {
		s.S = append(s.S, string(m.Node))
	}
	if s.Known && len(r.S) == 0 {
		s.Degraded = &Degraded{LSN: lsn(r.Degraded.LSN)}
		if r.Degraded.Wall != 0 {
			s.Degraded.Since = time.Unix(0, int64(r.Degraded.Wall)).UTC()
		}
	}
	var end cluster.LSN
	for _, l := range answers {
		if l != nil && string(l.Node) == asked {
			s.Recovering, s.RecoveryAbandoned = l.Recovering, l.RecoveryAbandoned
		}
		if l != nil && l.Node == r.Primary.Node {
			s.Lowered, s.Unlogged, s.Backups = l.Lowered, l.Unlogged, l.Backups
			s.InvalidIndexes = l.InvalidIndexes
			if l.Replay != nil {
				s.CommitDelay = l.Replay.CommitDelay
			}
			end, s.Phase, s.Open = l.Postgres.End, l.Phase, l.Open && l.ClusterState.Epoch == r.Epoch
			if why := l.writesFail(); s.Open && why != "" {
				s.Open, s.WritesFail = false, why
			}
			s.Unproven = s.Open && l.Unproven != ""
		}
	}
	for i := range members {
		describeMember(&members[i], answers[i], errs[i], r, end)
	}
	s.Members = members
	s.describeZones(r)
	s.waiting(answers)
	s.describeArchive(answers)
	s.describeSingle()
	s.describeProxies(answers)
	s.warnOfOldAgents()
	s.describeRules(answers)
	s.describeEdits(answers)
	s.describeNotifications(answers)
	s.Failovers = MergeFailovers(answers)
	for i, f := range s.Failovers {
		s.Failovers[i].Forced = slices.ContainsFunc(r.Chain, func(b cluster.Branch) bool { return b.Forced && uint64(b.Epoch) == f.Epoch })
	}
	return s
}

func describeMember(m *Member, l *Local, err error, r cluster.ClusterState, end cluster.LSN) {
	n, in := r.Node(cluster.NodeID(m.Node))
	m.Voter, m.Learner, m.Fenced = in && n.Voter != 0 && (l == nil || !l.AwaitsRaft), in && n.Voter == 0, n.Fenced
	_, listed := r.Membership.Host(cluster.NodeID(m.Node))
	m.Leaving = n.Leaving || listed && !in
	if m.Node == string(r.Primary.Node) {
		m.Role = RolePrimary
	}
	if l == nil {
		m.State, m.Error = StateUnreachable, ShortError(err)
		m.InS = slices.ContainsFunc(r.S, func(x cluster.Member) bool { return string(x.Node) == m.Node })
		return
	}
	m.Answers, m.Leads, m.Version, m.Alarms = true, l.Leads, l.Version, l.Alarms
	m.MemberReport, m.SettingsStatus, m.Problem = l.MemberReport, l.Settings, l.Postgres.Problem
	if l.Restored != nil {
		m.RestoredCopy = l.Restored.Made
	}
	if l.Notify != nil {
		m.Notify = l.Notify.Status
	}
	p := l.Postgres
	m.noSpace, m.unpolled = p.DiskFull, l.Unpolled
	if p.Exists {
		m.Incarnation = p.Incarnation
	}
	m.InS = r.InS(cluster.Member{Node: cluster.NodeID(m.Node), Incarnation: p.Incarnation}) && p.Exists
	m.State = stateOf(m, l)
	if m.Role == RoleWitness || !p.Exists {
		return
	}
	if len(p.History) > 0 {
		m.Timeline = uint32(p.History[len(p.History)-1].Timeline)
	}
	m.LSN, m.Follows = lsn(p.End), string(p.Upstream)
	if m.Role != RolePrimary {
		m.Replayed, m.ReplaySeconds = lsn(p.Replayed), replaySeconds(l)
		if end != 0 {
			lag := max(int64(end)-int64(p.End), 0)
			unreplayed := max(int64(end)-int64(p.Replayed), 0)
			m.LagBytes, m.Unreplayed = &lag, &unreplayed
		}
	}
	m.Promotable = m.InS && m.Role != RolePrimary && p.Replayable >= p.End && !n.NoFailover && !n.Fenced && !n.Leaving && len(r.S) > 0 && p.Problem == "" &&
		(l.Pages == nil || !l.Pages.Damaged())
}

func stateOf(m *Member, l *Local) State {
	p := l.Postgres
	switch {
	case m.Role == RoleWitness:
		return StateVoting
	case l.Copying != nil:
		return StateCloning
	case m.Fenced && p.Running:
		return StateFencing
	case m.Fenced:
		return StateFenced
	case m.Role == RolePrimary && l.Open:
		return StateOpen
	case m.Role == RolePrimary && l.Phase != cluster.PhaseOff:
		return State(l.Phase)
	case !p.Exists:
		return StateNoData
	case !p.Running:
		return StateStopped
	case p.Primary:
		return StateDeposed
	case p.Upstream != "":
		return StateStreaming
	}
	return StateNotStreaming
}

// ShortError returns the innermost cause of err.
func ShortError(err error) string {
	if err == nil {
		return ""
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return "timed out"
	}
	for {
		inner := errors.Unwrap(err)
		if inner == nil {
			return err.Error()
		}
		err = inner
	}
}

// describeArchive takes the archive's status from the primary, or else from a member that has one.
func (s *Status) describeArchive(answers []*Local) {
	var members []archiveMember
	var job *BackupJob
	answered, final := false, false
	for i, m := range s.Members {
		if m.Role == RoleWitness {
			continue
		}
		x := archiveMember{Name: m.Node, Zone: m.Zone}
		if l := answers[i]; l != nil {
			x.Status, answered = &l.Archive, true
			if m.Role == RolePrimary || !final && s.Archive.URL == "" && !s.Archive.Command {
				s.Archive, final = l.Archive, m.Role == RolePrimary
			}
			if l.Archive.Job != nil {
				job = l.Archive.Job
			}
		}
		members = append(members, x)
	}
	s.Archive.Job = job
	if s.Known && answered {
		s.Warnings = append(s.Warnings, archiveWarnings(s.Archive, members)...)
	}
}

// RemovedNames returns the names of former members that are not in use again.
func RemovedNames(m cluster.Membership) (names []string) {
	for _, id := range m.Removed {
		if _, reused := m.Host(id.Name); !reused && !slices.Contains(names, string(id.Name)) {
			names = append(names, string(id.Name))
		}
	}
	return names
}
