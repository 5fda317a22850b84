//go:build linux

// Package statustext formats a cluster's status and settings for people.
package statustext

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/faults"
	"github.com/holdfast-db/holdfast/internal/node/instance/databases"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// Render formats a status for people.
func Render(s api.Status, now time.Time, verbose bool) string {
	text := statusSummary(s) + archiveSummary(s.Archive, now) + failoverLine(s) + pagesLine(s, now) + notifyLine(s)
	if zones := s.ZoneSummary(); zones != "" {
		text += "Zones: " + zones + "\n"
	}
	text += "\n" + memberTable(s.Members, verbose)
	text += ProxyTable(s, now) + diskTable(s.Members)
	if verbose {
		text += certificateTable(s.Members)
	}
	text += command.BulletList("Alarms", statusAlarms(s)) + command.BulletList("Warnings", s.Warnings) + command.BulletList("Notes", slices.Concat(statusNotes(s), api.RollbackNotes(s, now), faults.CrashNotes(s, now)))
	changes := s.Failovers
	if !verbose {
		changes = changes[:min(len(changes), 3)]
	}
	if len(changes) == 0 {
		return text
	}
	rows := [][]string{{"EPOCH", "WHEN", "FROM", "TO", "DETECTED", "ELECTED", "PROMOTED", "WRITABLE"}}
	for _, f := range changes {
		rows = append(rows, []string{fmt.Sprint(f.Epoch), now.Sub(f.At).Round(time.Second).String() + " ago", f.From, f.To,
			Milliseconds(f.Detected), Milliseconds(f.Named), Milliseconds(f.Promoted), Milliseconds(f.Opened)})
	}
	return text + "\nRecent primary changes (times since the old primary's last heartbeat):\n" + command.Columns(rows)
}

func statusSummary(s api.Status) string {
	state := "accepting writes"
	switch {
	case !s.Known && s.Majority() && !s.NoQuorum:
		return fmt.Sprintf("Cluster %s: starting\n", s.Cluster)
	case !s.Known:
		return fmt.Sprintf("Cluster %s: state unknown, no Raft quorum\n", s.Cluster)
	case s.Electing:
		state = "failover in progress"
	case s.Stopped():
		state = "STOPPED"
	case s.AgentLockedOut():
		state = "writes UNKNOWN, because the primary's agent is locked out"
	case !s.Open && s.Majority() && s.Writes().Answer == api.Unknown:
		state = "primary UNREACHABLE from here"
	case !s.Open && s.WritesFail == "":
		state = "NOT accepting writes"
	case s.PrimaryAlarm(alarm.Stalled) != "":
		state = "commits BLOCKED waiting for standbys"
	case !s.Open:
		state = "NOT accepting writes"
	case s.PrimaryAlarm(alarm.ReadOnly) != "":
		state = "READ-ONLY by default"
	case s.Writes().Answer == api.No:
		state = "running, but applications CANNOT WRITE"
	case s.Unproven:
		state = "running, but NO RECENT COMMIT"
	case s.Single() && s.Degraded != nil && s.Degraded.Since.IsZero():
		state += ", SINGLE NODE"
	case s.Degraded != nil:
		state += ", DEGRADED"
	}
	if s.Paused {
		state += ", failover paused"
	}
	replication := fmt.Sprintf("synchronous, commits wait for %d of (%s)", s.K, strings.Join(s.S, ", "))
	switch d := s.Degraded; {
	case d == nil:
	case d.Since.IsZero() && s.Single():
		replication = "none, the data is on one disk"
	case d.Since.IsZero():
		replication = "no synchronous standby yet"
	default:
		replication = fmt.Sprintf("no synchronous standby since %s (LSN %s)", d.Since.UTC().Format(time.RFC3339), d.LSN)
	}
	return fmt.Sprintf("Cluster %s: %s (epoch %d, timeline %d)\nReplication: %s; mode %s\n", s.Cluster, state, s.Epoch, s.Timeline, replication, s.Mode)
}

// failoverLine is empty for an agent that does not report readiness.
func failoverLine(s api.Status) (text string) {
	t := s.ExpectedFailover
	switch {
	case s.FailoverReady && t != nil && t.Seconds == nil:
		text = "Failover: UNKNOWN, it would take " + t.String() + "\n"
	case s.FailoverReady && t != nil:
		text = "Failover: ready\nExpected failover time: " + t.String() + "\n"
	case s.FailoverReady:
		text = "Failover: ready\n"
	case s.Single() && s.FailoverReason != "":
		text = "Failover: none, with a single node\n"
	case s.Known && s.FailoverReason != "":
		text = "Failover: NOT READY, " + s.FailoverReason + "\n"
		if t != nil && t.ReplaySeconds >= 1 {
			text += "Expected failover time: " + t.String() + "\n"
		}
	}
	if s.CommitDelay > 0 {
		text += fmt.Sprintf("Commits: delayed by %.1f ms, so that the standbys' replay keeps up\n", 1000*s.CommitDelay)
	}
	return text
}

func memberTable(members []api.Member, verbose bool) string {
	const defaultColumns = 8
	rows := [][]string{{"NODE", "HOST", "ROLE", "STATE", "TL", "FLUSH LAG", "REPLAY LAG", "ZONE", "LSN", "PROMOTABLE", "RAFT", "VERSION"}}
	lag := func(n *int64) string {
		if n == nil {
			return ""
		}
		return units.Bytes(*n)
	}
	for _, m := range members {
		timeline, promotable, raft := "", "", ""
		if m.Timeline != 0 {
			timeline = fmt.Sprint(m.Timeline)
		}
		if m.Promotable {
			promotable = "yes"
		}
		if m.Leads {
			raft = "leader"
		} else if m.Voter {
			raft = "voter"
		}
		state := m.State.Label()
		if m.Error != "" && verbose {
			state += " (" + m.Error + ")"
		}
		rows = append(rows, []string{m.Node, cmp.Or(m.Postgres, m.Address), m.RoleLabel(), state, timeline,
			lag(m.LagBytes), lag(m.Unreplayed), m.Zone, m.LSN, promotable, raft, m.Version})
	}
	if !verbose {
		for i := range rows {
			rows[i] = rows[i][:defaultColumns]
		}
	}
	return command.Columns(rows)
}

// statusAlarms lists each cause with its symptoms below it. The effects of planned work are no alarms.
func statusAlarms(s api.Status) (lines []string) {
	line := func(member string, kind alarm.Kind, text string) string {
		if kind == alarm.FailoverNotReady {
			text = strings.TrimSuffix(text, ": "+s.FailoverReason) // shown in the summary
		}
		return strings.TrimPrefix(fmt.Sprintf("%s: %s [%s]", member, text, kind), ": ")
	}
	covered := map[string]bool{}
	for _, incident := range faults.Incidents(s) {
		var parts []string
		hasAlarm := false // otherwise the table and the notes say it all
		for _, f := range append([]notify.Fault{incident.Fault}, incident.Symptoms...) {
			// `cluster stop` tells people to keep the disks while an archive alarm shows.
			explained := f.Planned != "" && f.Kind != alarm.ArchiveFailing
			covered[f.Key] = true
			if !explained && f.Except == "" {
				parts, hasAlarm = append(parts, line(f.Node, f.Kind, f.Text)), hasAlarm || !slices.Contains(alarm.Derived.Kinds, f.Kind)
			}
		}
		if hasAlarm {
			lines = append(lines, strings.Join(parts, "\n    - "))
		}
	}
	for _, m := range s.Members {
		for _, kind := range s.AlarmKinds(m) {
			if !covered[string(kind)] && !covered[string(kind)+"/"+m.Node] {
				lines = append(lines, line(m.Node, kind, m.Alarms[kind]))
			}
		}
	}
	return lines
}

func statusNotes(s api.Status) []string {
	lines := slices.Clone(s.Waiting)
	for _, m := range s.Members {
		for _, text := range m.Alarms { // Waiting repeats the alarms that block writes
			lines = slices.DeleteFunc(lines, func(l string) bool { return l == m.Node+": "+text })
		}
	}
	lines = slices.Concat(lines, faults.PlanNotes(s), api.RestoredCopyNotes(s), api.PatchNotes(s))
	var notes settingsNotes
	for _, m := range s.Members {
		notes.add(m.Node, m.SettingsStatus)
		if m.Overloaded != "" && m.Alarms[alarm.Overloaded] == "" {
			lines = append(lines, m.Node+": "+m.Overloaded)
		}
	}
	lines = append(lines, notes.lines()...)
	for _, l := range s.Lowered {
		lines = append(lines, "synchronous_commit is lowered, so a failover may lose commits: "+l)
	}
	if len(s.Unlogged) > 0 {
		lines = append(lines, "a failover or a restore empties unlogged tables, such as "+strings.Join(s.Unlogged, ", ")+
			": run ALTER TABLE ... SET LOGGED, or list them in the setting "+databases.DisposableSetting)
	}
	if len(s.InvalidIndexes) > 0 {
		lines = append(lines, "no query can use these invalid indexes: "+termtext.Clean(strings.Join(s.InvalidIndexes, ", "))+". `holdfast indexes` prints the fix")
	}
	return lines
}

func Milliseconds(v *float64) string {
	if v == nil {
		return "-"
	}
	return fmt.Sprintf("%.0f ms", *v)
}
