package faults

import (
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// This file computes what a message says about the data.

// whereCommitsAre says which disks have the acknowledged commits.
func whereCommitsAre(s api.Status) string {
	if len(s.Failovers) > 0 && s.Failovers[0].Forced {
		return "The forced failover of " + s.Failovers[0].At.UTC().Format("Jan 2 "+clock) + " may have lost acknowledged commits. Apart from those: " + whereKeptCommitsAre(s)
	}
	return whereKeptCommitsAre(s)
}

func whereKeptCommitsAre(s api.Status) string {
	switch kind := dataAlarm(s); {
	case kind != "":
		return "Some data may be missing or damaged, as the alarm " + string(kind) + " says."
	case !s.Known:
		return "It is not known which disks have the latest commits, so keep all of them."
	case s.Single():
		return "Commits are on the disk of " + s.Primary + " only" + archived(s)
	case !s.Majority():
		return s.Asked + " cannot see which disks have the latest commits, so keep all of them."
	case s.Degraded != nil && !s.Degraded.Since.IsZero():
		return fmt.Sprintf("Commits since %s are on the disk of %s only%s", s.Degraded.Since.UTC().Format(clock), s.Primary, archived(s))
	case s.Degraded != nil:
		return "Commits are on the disk of " + s.Primary + " only" + archived(s)
	case len(s.S) == s.K:
		return fmt.Sprintf("Every acknowledged commit is on %s and on %s.", s.Primary, strings.Join(s.S, " and "))
	case slices.Contains(s.S, s.Primary):
		return fmt.Sprintf("Every acknowledged commit is on at least %d of %s.", s.K, strings.Join(s.S, ", "))
	}
	return fmt.Sprintf("Every acknowledged commit is on %s and on at least %d of %s.", s.Primary, s.K, strings.Join(s.S, ", "))
}

func archived(s api.Status) string {
	if a := s.Archive; a.Backups > 0 && a.Unrestorable == "" && !a.CompleteUntil.IsZero() {
		return ", and in the archive up to " + a.CompleteUntil.UTC().Format(clock) + "."
	}
	return "."
}

// dataAlarm returns an alarm that says that the members' data is not what was committed, or "".
func dataAlarm(s api.Status) alarm.Kind {
	for _, kind := range []alarm.Kind{alarm.DataWentBack, alarm.CommitsLost, alarm.RowsLost, alarm.Amnesiac, alarm.ArchiveDiverged, alarm.DataSetAside, alarm.PagesDamaged} {
		if slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Alarms[kind] != "" }) {
			return kind
		}
	}
	return ""
}

// mayDiscard reports whether the other members are known to have all that one of them has.
func mayDiscard(s api.Status, node string) bool {
	sound := func(name string) bool {
		return slices.ContainsFunc(s.Members, func(m api.Member) bool {
			return m.Node == name && m.Answers && m.LSN != "" && m.Alarms[alarm.PagesDamaged] == ""
		})
	}
	switch {
	case !s.Known || !s.Majority() || s.Electing:
		return false
	case node != s.Primary:
		return s.Open && sound(s.Primary)
	}
	return sound(node) && len(s.S) > 0 && !slices.Contains(s.S, node) && !slices.ContainsFunc(s.S, func(name string) bool { return !sound(name) })
}

// discardAdvice completes an action that may end in giving up a member's disk.
func discardAdvice(s api.Status, r alarm.Definition, node string) string {
	witness := slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Node == node && m.Role == api.RoleWitness })
	switch {
	case r.Discard == "":
		return ""
	case witness || mayDiscard(s, node):
		return " " + strings.ReplaceAll(r.Discard, "NODE", node)
	case s.Stopped():
		return " Keep the disk of " + node + " until the cluster runs again."
	case node == s.Primary && s.Known && s.Degraded == nil && !s.Single() && len(s.S) > 0:
		return " Keep the disk of " + node + " until another member accepts writes."
	}
	return " Do not replace or wipe the disk of " + node + ": it may have the only copy of some commits."
}
