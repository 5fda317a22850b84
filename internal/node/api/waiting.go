package api

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// phaseWords explain why a primary is not accepting writes yet.
var phaseWords = map[cluster.Phase]string{
	cluster.PhaseOff:         "Postgres is down or the cluster state has not been read",
	cluster.PhaseSettling:    "resolving a pending cluster state update",
	cluster.PhaseSettingSync: "setting synchronous_standby_names",
	cluster.PhaseStarting:    "Postgres is starting",
	cluster.PhaseFirstCommit: "writing its first commit",
	cluster.PhaseConfirming:  "waiting for standbys to flush its first commit",
}

// waiting says what is to happen to a member before it is as it should be.
func (m Member) waiting(s *Status) string {
	switch {
	case m.Leaving:
		return "is leaving the cluster"
	case m.Fenced:
		return fmt.Sprintf("is fenced: run `holdfast unfence %s` to start it", m.Node)
	case !m.Answers && m.Node != s.Primary:
		if m.InS {
			return "is unreachable; it stays synchronous while its Postgres acknowledges commits"
		}
		return "is unreachable"
	case m.noSpace && m.State == StateStopped && m.Role != RolePrimary && m.Copying == nil:
		return "has a full disk and stays stopped, so that clients try the other hosts; it starts once 16 MB are free, or after `holdfast reinit` if the database has shrunk" + m.lastFailure()
	case m.Role != RoleStandby && m.Role != RoleReader || !m.Answers || m.InS && m.Follows != "":
		return ""
	case m.CatchUp != nil && m.CatchUp.Blocked != "" && m.Copying == nil && !s.Electing: // each attempt to stream looks like streaming
		return "cannot get the WAL that it lacks, and will be repaired from the primary if that lasts: " + m.CatchUp.Blocked
	case m.State == StateStreaming && m.Role == RoleStandby && !m.InS && !m.SameZone:
		if slices.ContainsFunc(s.Members, func(x Member) bool { return x.Alarms[alarm.LinkBlocked] != "" }) {
			return "streams, but may not become synchronous while a link is blocked"
		}
		return "is catching up and will then become synchronous"
	case m.State == StateStreaming:
		return ""
	case m.Copying != nil && m.Copying.Phase != "":
		return "is being repaired from " + howFar(*m.Copying)
	case m.Copying != nil:
		return "is cloning from " + howFar(*m.Copying)
	case m.unpolled:
		return "has just started, and has yet to inspect its data directory"
	case m.LSN == "" && s.Upgrade.Active():
		return "is linking its files to the new version, or will clone the primary" + m.lastFailure()
	case m.LSN == "":
		return "has no data directory yet and will clone the primary" + m.lastFailure()
	case s.Electing:
		return ""
	case m.CatchUp != nil:
		return describeCatchUp(*m.CatchUp)
	}
	if m.State == StateNotStreaming {
		return "is running but not streaming"
	}
	return "is not streaming: " + m.State.Label() + m.lastFailure()
}

func howFar(c Copy) string {
	if c.Archive {
		c.From = "the archive"
	}
	text := string(c.From)
	if c.Phase != "" {
		text += ", " + c.Phase
	}
	if c.Total > 0 {
		size := fmt.Sprintf("%.1f GB", float64(c.Total)/1e9)
		if c.Total < 1e9 {
			size = units.Bytes(c.Total)
		}
		text += fmt.Sprintf(": %.0f %% of %s", 100*float64(c.Done)/float64(c.Total), size)
	}
	if c.SecondsLeft > 0 {
		text += fmt.Sprintf(", %s left", time.Duration(c.SecondsLeft)*time.Second)
	}
	return text
}

func describeCatchUp(c CatchUp) string {
	text, left := "is replaying WAL before it streams", "not gaining on the primary yet"
	if c.Archive {
		text = "is catching up from the archive"
	}
	if c.SecondsLeft > 0 {
		left = fmt.Sprintf("about %s left", time.Duration(c.SecondsLeft)*time.Second)
	}
	return fmt.Sprintf("%s: %s of %s, %s", text, units.Bytes(c.Done), units.Bytes(c.Total), left)
}

func (m Member) lastFailure() string {
	if m.Failed == nil {
		return ""
	}
	return fmt.Sprintf("; the last rewind or clone failed at %s: %s", m.Failed.At.UTC().Format(time.TimeOnly+" MST"), m.Failed.Why)
}

// electionTakes is longer than any Raft election that succeeds.
const electionTakes = 20 * time.Second

const (
	runRecover             = "run `holdfast cluster recover` on the member with the most recent data"
	withoutMajority        = "the cluster state is unavailable: a majority of the members is unreachable; start them, or if they are lost for good, " + runRecover
	stoppedWithoutMajority = "the cluster was stopped when this member last had a majority: start the other agents, then run `holdfast cluster start`; " +
		"if they are lost for good, follow docs/cluster/disaster-recovery.md"
)

// describeStartup says why nobody has read the cluster state.
func (s *Status) describeStartup(answers []*Local) {
	for _, l := range answers {
		if l != nil && l.Startup != "" && !slices.Contains(s.Waiting, l.Startup) {
			s.Waiting = append(s.Waiting, l.Startup)
		}
	}
	var idle []string // their agents answer, but Raft does not run there
	waited := 0
	for i, l := range answers {
		if l != nil && l.AwaitsRaft {
			idle = append(idle, s.Members[i].Node)
		}
		if l != nil && l.WithoutStateFor > electionTakes {
			waited++
		}
	}
	switch s.NoQuorum = len(s.Waiting) == 0 && (!s.Majority() || 2*waited > len(answers)); {
	case len(s.Waiting) > 0:
	case len(s.Members) == 1 && s.NoQuorum:
		s.Waiting = append(s.Waiting, "the agent cannot read or write the cluster state: check the disk of its state directory and its log; if the state is lost, run `holdfast cluster recover`")
	case len(s.Members) == 1:
		s.Waiting = append(s.Waiting, "the agent is starting; this takes a few seconds")
	case s.Majority() && s.NoQuorum && len(idle) > 0:
		s.Waiting = append(s.Waiting, "Raft has no majority, because the Raft state of "+strings.Join(idle, ", ")+
			" is lost or outdated, and only a majority can admit a member again: start any member that is down; if that is not enough, "+runRecover)
	case s.Majority() && s.NoQuorum:
		s.Waiting = append(s.Waiting, "Raft cannot elect a leader although most agents answer: check the network between them, their disks and their logs; if most voters are lost for good, "+runRecover)
	case s.Majority():
		s.Waiting = append(s.Waiting, "Raft is electing a leader; this takes a few seconds")
	default:
		s.Waiting = append(s.Waiting, withoutMajority)
	}
}

// waiting says in words what the cluster waits for.
func (s *Status) waiting(answers []*Local) {
	say := func(format string, a ...any) { s.Waiting = append(s.Waiting, fmt.Sprintf(format, a...)) }
	if s.RecoveryAbandoned != "" && !s.Open {
		say("the recovery was rolled back: %s", s.RecoveryAbandoned)
	}
	switch {
	case !s.Known:
		s.describeStartup(answers)
		return
	case s.describeUpgrade(), s.describeRollback():
		return
	case s.Stopped() && s.Majority():
		say("Postgres is fenced on every member: run `holdfast cluster start`")
		return
	case s.Stopped():
		say("%s", stoppedWithoutMajority)
		return
	case s.Electing:
		say("epoch %d has no primary yet: %d of (%s) must report their WAL position", s.Epoch, s.Quorum, strings.Join(s.S, ", "))
	case s.WritesFail != "":
		say("primary %s admits clients, but writes fail: %s", s.Primary, s.WritesFail)
	case !s.Open && s.Phase != "":
		say("primary %s is not ready: %s", s.Primary, phaseWords[s.Phase])
	case !s.Open:
		say("primary %s is unreachable", s.Primary)
	}
	if !s.Majority() {
		say("%s cannot reach a majority of the members; if it is partitioned, the others may still be serving: check status there", s.Asked)
	}
	if s.Paused {
		say("automatic failover and degrading are paused until `holdfast resume`")
	}
	for _, m := range s.Members {
		if t := m.waiting(s); t != "" {
			say("%s %s", m.Node, t)
		}
	}
	s.describeLearners()
	if s.Degraded != nil && !s.Single() {
		say("%s has no synchronous standby: no automatic failover until one catches up", s.Primary)
	}
	for _, l := range answers {
		if l == nil {
			continue
		}
		for _, k := range []alarm.Kind{alarm.Stalled, alarm.NoPromotion, alarm.CannotLead} {
			if t, on := l.Alarms[k]; on {
				say("%s: %s", l.Node, t)
			}
		}
	}
}

// describeLearners says what the members that do not vote are waiting for.
func (s *Status) describeLearners() {
	until := "once it has caught up"
	if i := slices.IndexFunc(s.Members, func(m Member) bool { return m.Voter && !m.Answers }); i >= 0 {
		until += fmt.Sprintf(" and %s is back or has been removed with `holdfast cluster leave %[1]s`", s.Members[i].Node)
	}
	for _, m := range s.Members {
		if m.Learner && !m.Leaving {
			s.Waiting = append(s.Waiting, m.Node+" will vote "+until)
		}
	}
}

// SavedWALNotes advises a removal only for a member that no longer needs that WAL to rejoin.
func SavedWALNotes(members []Member) (notes []string) {
	for _, m := range members {
		if m.SavedWAL.Bytes == 0 {
			continue
		}
		advice := "Leave it until " + m.Node + " has rejoined."
		if m.State == StateStreaming || m.State == StateOpen {
			advice = "After a forced failover or an alarm about lost commits, it may be their only copy. Otherwise you can remove that directory."
		}
		notes = append(notes, fmt.Sprintf("%s keeps %s of WAL from before a rewind or rebuild in %s. %s", m.Node, units.Bytes(m.SavedWAL.Bytes), m.SavedWAL.Path, advice))
	}
	return notes
}
