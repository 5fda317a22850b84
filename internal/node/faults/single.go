package faults

import (
	"cmp"
	"slices"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

const writesStop = "The application cannot write."

// oneCopy is api.Status.Single, but also answers while the cluster state is unknown.
func oneCopy(s api.Status) bool { return len(s.Members) == 1 || s.Single() }

// fit adapts a fault's advice to the cluster's size and state.
func fit(s api.Status, f notify.Fault) notify.Fault {
	r := f.Kind.Definition()
	if a := r.Single; oneCopy(s) {
		f.Severity, f.Meaning, f.Action = cmp.Or(a.Severity, f.Severity), cmp.Or(a.Meaning, f.Meaning), cmp.Or(a.Action, f.Action)
	}
	if f.Kind == alarm.ExtensionMissing && f.Node == s.Primary {
		f.Severity = alarm.Critical
		if s.FailoverReady {
			f.Action += " Until then, run `holdfast switchover`."
		}
	}
	if f.Kind == alarm.Disk && slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Node == f.Node && m.Pages != nil && m.Pages.Damaged() }) {
		f.Action = "A damaged page can fail the test write too, so run `holdfast pages status` first. " + f.Action
	}
	if f.Kind == alarm.Stalled && s.AgentLockedOut() {
		f.Text, f.Meaning = s.Writes().Why, "Commits may still succeed, but health checks fail."
		f.Action = "Follow the alarm agent-sql, which `holdfast status` shows."
	}
	primaryUploads := s.Open || s.Archive.LagSeconds != nil // a stopped one does too
	if f.Kind == alarm.ArchiveFailing && (!primaryUploads || !s.Majority() || s.PrimaryAlarm(alarm.Disk) != "") {
		f.Action = "Get the primary working first, since archiving needs it. If this alarm then stays, fix the cause that its text names."
	}
	if f.Kind == alarm.MemberDown && f.Node == s.Primary && !oneCopy(s) {
		f.Meaning = writesStop
		if s.Paused {
			f.Action = "Automatic failover is paused. Run `holdfast resume` to replace this primary, or start its agent."
		}
	}
	f.Action += discardAdvice(s, r, f.Node)
	if !r.AboutData {
		f.Meaning = whereCommitsAre(s) + " " + f.Meaning
	}
	return f
}
