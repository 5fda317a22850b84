package api

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/patching"
)

// DescribePatching sets Patching, and warns of a minor release that the cluster does not install.
// It needs FailoverReady. answers are in the order of the members.
func (s *Status) DescribePatching(answers []*Local, now time.Time) {
	s.describeOlderUpdates(answers)
	if !s.Known || !slices.ContainsFunc(s.Members, func(m Member) bool { return m.Packages != nil }) {
		return
	}
	d := patching.Decide(s.patchingFacts(answers, now))
	s.Patching = &d
	if why := s.PatchObstacle(); why != "" {
		s.Warnings = append(s.Warnings, s.WaitingRelease()+", and may fix security holes. The cluster does not install it now, because "+why+
			". To install it yourself, run `holdfast cluster deploy --upgrade`")
	}
	for _, m := range s.Members {
		if m.Packages != nil && m.Packages.RefreshError != "" {
			s.Warnings = append(s.Warnings, m.Node+" may miss a minor release of PostgreSQL, because `apt-get update` keeps failing there: "+m.Packages.RefreshError)
		}
	}
}

// WaitingRelease names the release and the members of a Patching with pending members.
func (s *Status) WaitingRelease() string {
	return "PostgreSQL " + s.Patching.Version + " waits on " + strings.Join(slices.Sorted(slices.Values(s.Patching.Pending)), ", ")
}

// PatchObstacle says why a minor release is not being installed, or returns "".
func (s *Status) PatchObstacle() string {
	if s.Patching == nil || len(s.Patching.Pending) == 0 {
		return ""
	}
	first := s.firstToPatch()
	switch {
	case first.Packages.Deferred != "" && s.Patching.Obstacle == "":
		return first.Node + " has put its turn off: " + first.Packages.Deferred
	case first.Packages.Working && first.Packages.Failed == "": // its own restart makes the cluster unhealthy
		return ""
	}
	return s.Patching.Obstacle
}

func (s *Status) firstToPatch() Member {
	return s.Members[slices.IndexFunc(s.Members, func(m Member) bool { return m.Node == s.Patching.Pending[0] })]
}

// PatchNotes describes a minor release that the cluster installs by itself.
func PatchNotes(s Status) []string {
	switch {
	case s.Patching == nil || len(s.Patching.Pending) == 0 || s.PatchObstacle() != "":
		return nil
	case s.Patching.Next.Member != "" || s.firstToPatch().Packages.Working:
		return []string{s.WaitingRelease() + "; the cluster is installing it, and it is the turn of " + s.Patching.Pending[0]}
	}
	return []string{s.WaitingRelease() + "; the cluster installs it in its next window, " + s.Patching.Window}
}

// describeOlderUpdates names the minor releases that wait on agents of 1.1.
func (s *Status) describeOlderUpdates(answers []*Local) {
	var versions []string
	members := map[string][]string{}
	for _, l := range answers {
		if l == nil || l.PostgresUpdate == "" || l.Packages != nil {
			continue
		}
		if members[l.PostgresUpdate] == nil {
			versions = append(versions, l.PostgresUpdate)
		}
		members[l.PostgresUpdate] = append(members[l.PostgresUpdate], string(l.Node))
	}
	for _, v := range versions {
		s.Warnings = append(s.Warnings, "PostgreSQL "+v+" waits on "+strings.Join(members[v], ", ")+", and may fix security holes: install it with `holdfast cluster deploy --upgrade`")
	}
}

func (s *Status) patchingFacts(answers []*Local, now time.Time) patching.Facts {
	f := patching.Facts{Now: now, Window: newestState(answers).Settings.Values[patching.Setting], Paused: s.Paused,
		SparesHost: s.sparesHost(), Operation: s.operation(), Unhealthy: s.unfitToPatch()}
	if len(s.Unlogged) > 0 {
		f.Consent = "a switchover would empty unlogged tables, such as " + s.Unlogged[0]
	}
	roles := map[Role]patching.Role{RoleReader: patching.Reader, RoleStandby: patching.Standby, RolePrimary: patching.Primary}
	for _, m := range s.Members {
		if m.Answers && m.Role != RoleWitness {
			serves := m.State == StateStreaming || m.State == StateOpen
			f.Members = append(f.Members, patching.Member{Name: m.Node, Role: roles[m.Role], Serves: serves, Report: m.Packages})
		}
	}
	return f
}

// newestState returns the newest cluster state that a member knows.
func newestState(answers []*Local) (state cluster.ClusterState) {
	for _, l := range answers {
		if l != nil && l.Known && l.ClusterState.Version >= state.Version {
			state = l.ClusterState
		}
	}
	return state
}

// sparesHost reports whether there are more possible synchronous standbys than a commit needs.
func (s *Status) sparesHost() bool {
	candidates := 0
	for _, m := range s.Members {
		if m.Role == RoleStandby && !m.SameZone {
			candidates++
		}
	}
	return candidates > max(s.WantK, 1)
}

// operation names other work that a restart or a switchover would disturb.
func (s *Status) operation() string {
	switch {
	case s.Upgrade.Active():
		return "a major upgrade is running"
	case s.Rollback.Active():
		return "a rollback is running"
	case s.Archive.Job != nil:
		return fmt.Sprintf("%s is taking or verifying a backup", s.Archive.Job.Node)
	}
	for _, m := range s.Members {
		switch {
		case !m.RestoredCopy.IsZero():
			return m.Node + " holds a copy for a rollback"
		case m.Leaving || m.Learner:
			return m.Node + " is joining or leaving"
		case m.Fenced:
			return m.Node + " is fenced"
		}
	}
	for _, p := range s.Planned {
		if !p.Overdue() && !p.Back {
			return "the planned " + p.String() + " has not ended"
		}
	}
	return ""
}

// unfitToPatch says why no member may be taken down.
func (s *Status) unfitToPatch() string {
	for _, m := range s.Members {
		follows := m.Role == RoleStandby || m.Role == RoleReader
		switch {
		case !m.Answers:
			return m.Node + " is unreachable"
		case follows && m.State != StateStreaming:
			return m.Node + " is " + m.State.Label()
		case m.Role == RoleStandby && !m.InS && !m.SameZone:
			return m.Node + " is not synchronous"
		case m.Pages != nil && m.Pages.Damaged():
			return m.Node + " has damaged pages"
		}
	}
	if writes := s.Writes(); writes.Answer != Yes {
		return "writes are in doubt: " + cmp.Or(writes.Why, "no commit was seen lately")
	}
	if failover := s.Failover(); failover.Answer != Yes {
		return "failover is not ready: " + failover.Why
	}
	return ""
}
