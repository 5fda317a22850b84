package faults

import (
	"cmp"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/databases"
)

type advice struct {
	severity        notify.Severity
	meaning, action string
}

const writesStop = "The application cannot write."

// singleAdvice replaces the advice that counts on other members, where one node holds the data.
// An empty field keeps the usual text.
var singleAdvice = map[string]advice{
	alarm.NoMajority:     {meaning: writesStop, action: "Start the witnesses, or repair the network. If they are gone for good, follow docs/cluster/disaster-recovery.md."},
	alarm.MemberDown:     {meaning: "Writes stop if the node with the data or the majority is down."},
	alarm.NoWrites:       {action: "Run `holdfast status`. It says what the cluster waits for."},
	"stalled":            {meaning: "Commits hang.", action: "Run `holdfast status`. It says what commits wait for."},
	"no-register":        {meaning: writesStop, action: "Check the disk of the state directory, and read the agent's log."},
	"no-promotion":       {action: "Run `holdfast status`, and read postgres.log."},
	"cannot-lead":        {action: "Read postgres.log."},
	"amnesiac":           {meaning: "This node has lost WAL that it had flushed. The archive may hold the only copy."},
	"start-failed":       {severity: notify.Critical, meaning: "The database is down until Postgres starts."},
	"data-directory":     {meaning: "A restart could fail."},
	"disk":               {meaning: writesStop},
	"disk-space":         {meaning: "Writes stop when the disk is full."},
	"pages-damaged":      {meaning: "Queries may fail or miss rows. Only a backup from before the damage has good copies.", action: "Follow the steps that `holdfast pages status` prints, at once."},
	"extension-missing":  {meaning: "Queries that use the extension fail.", action: "Install the extension's package."},
	"collation-version":  {action: "Install the former C library and ICU, or reindex. See docs/cluster/upgrade.md."},
	"rows-lost":          {meaning: "Rows may be missing. Backups from before the damage have them."},
	"read-only":          {meaning: writesStop},
	"cert-expiry":        {meaning: "Clients cannot connect once it has expired."},
	"hook-failed":        {meaning: "Clients may not find the database."},
	"service-update":     {meaning: "The Services may not lead to the database."},
	"archive-not-shared": {meaning: "A restore could fail or miss recent commits.", action: "Check the archive's storage, credentials and keys."},
}

// oneCopy is api.Status.Single, but also answers while the cluster state is unknown.
func oneCopy(s api.Status) bool { return len(s.Members) == 1 || s.Single() }

// fit adapts a fault's advice to the cluster's size and state.
func fit(s api.Status, f notify.Fault) notify.Fault {
	if a := singleAdvice[f.Kind]; oneCopy(s) {
		f.Severity, f.Meaning, f.Action = cmp.Or(a.severity, f.Severity), cmp.Or(a.meaning, f.Meaning), cmp.Or(a.action, f.Action)
	}
	if f.Kind == databases.AlarmExtensionMissing.String() && f.Node == s.Primary {
		f.Severity = notify.Critical
		if s.FailoverReady {
			f.Action += " Until then, run `holdfast switchover`."
		}
	}
	if f.Kind == "disk" && slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Node == f.Node && m.Pages != nil && m.Pages.Damaged() }) {
		f.Action = "A damaged page can fail the test write too, so run `holdfast pages status` first. " + f.Action
	}
	if f.Kind == cluster.AlarmStalled.String() && s.AgentLockedOut() {
		f.Text, f.Meaning = s.Writes().Why, "Commits may still succeed, but health checks fail."
		f.Action = "Follow the alarm agent-sql, which `holdfast status` shows."
	}
	primaryUploads := s.Open || s.Archive.LagSeconds != nil // a stopped one does too
	if f.Kind == ArchiveFailing && (!primaryUploads || !s.Majority() || s.PrimaryAlarm("disk") != "") {
		f.Action = "Get the primary working first, since archiving needs it. If this alarm then stays, fix the cause that its text names."
	}
	if f.Kind == alarm.MemberDown && f.Node == s.Primary && !oneCopy(s) {
		f.Meaning = writesStop
		if s.Paused {
			f.Action = "Automatic failover is paused. Run `holdfast resume` to replace this primary, or start its agent."
		}
	}
	r, _ := alarm.Lookup(f.Kind)
	f.Action += discardAdvice(s, r, f.Node)
	if !r.AboutData {
		f.Meaning = whereCommitsAre(s) + " " + f.Meaning
	}
	return f
}
