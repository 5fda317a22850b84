package alerts

import (
	"cmp"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// The kinds of notification that are no alarm.
const (
	kindStandbyDown    = "standby_down"
	kindPrimaryChanged = "primary_changed"
	kindReplicaDamaged = "replica_damaged"
	kindStandbyChanged = "standby_modified"
	kindInterrupted    = "application_interrupted"
)

const plannedDeploy = "deploy"

// The sources of faults, besides the nodes.
const (
	byPrimary = "(primary)" // its own alarms, which its heartbeats repeat
	byReports = "(reports)" // its view of the standbys
	byBucket  = "(bucket)"
)

const (
	// roleGrace is how long a host may take in a new role to raise its alarms again, or to see its standbys.
	roleGrace = 20 * time.Second
	// startLimit is how long a host may have no role without being told of.
	startLimit = time.Minute
	// outageHold is how long a standby leaves it to the primary to tell of a bucket outage.
	outageHold = time.Minute
	// crashLoopRepeat keeps an application that fails on every host from causing a flood.
	crashLoopRepeat = 10 * time.Minute
	// resumeGrace is how long a lag after a bucket outage counts as part of it. Litestream retries after a pause.
	resumeGrace = 20 * time.Second
	// deployLimit is how long a standby may be missing because of planned work.
	deployLimit = 10 * time.Minute
	// contactLimit is the time without an answer after which the bucket counts as down.
	contactLimit = 8 * time.Second
)

// rule waits as the cluster's rules do, so that a cause and its symptoms are told together and a restart is not told at all.
func rule(severity notify.Severity, meaning, action string, causes ...string) notify.Rule {
	return notify.Rule{Severity: severity, Delay: notify.Gather, Meaning: meaning, Action: action, Causes: causes, Global: true}
}

// atOnce is for a fault that has waited already, or whose witness may be about to exit.
func atOnce(r notify.Rule) notify.Rule {
	r.Delay = 0
	return r
}

// recurring is for a flaky bucket or application, whose outages are each too short to be told.
func recurring(r notify.Rule) notify.Rule {
	r.Memory = 2 * time.Minute
	return r
}

var rules = notify.Rules{
	replica.AlarmBucket: recurring(rule(notify.Critical, "New commits are not backed up. They exist only on the primary's disk, and on that of a synchronous standby.",
		"Check the network, the credentials and the store's status page. Uploads resume by themselves.")),
	replica.AlarmLag: rule(notify.Critical, "The latest commits are not backed up. They exist only on the primary's disk, and on that of a synchronous standby.",
		"Fix the cause in the message, and check with `holdfast sqlite status`.", replica.AlarmUnwritable),
	replica.AlarmUnrestorable: rule(notify.Critical, "A restore may fail, so the hosts' files may be the only copies.",
		"Keep the database files, and run `holdfast sqlite status --verify`. A running primary replaces damaged files in the bucket by itself."),
	replica.AlarmNoPrimary: rule(notify.Critical, "The application is down, or its commits are not replicated. The bucket has everything up to the last upload.",
		"Start the primary's host, or see in `holdfast sqlite status` why no standby takes over. A standby of `follow` needs `holdfast sqlite promote`.", replica.AlarmApplication),
	replica.AlarmNoRole: recurring(rule(notify.Critical, "This host neither runs the application nor could take over. If no host reaches the bucket, the application is down on all of them. If this one was the primary, its file may have commits that the bucket lacks.",
		"Keep its files, and fix the cause in the message. The host keeps trying.")),
	replica.AlarmUnwritable: rule(notify.Critical, "The application's commits fail, or are not replicated.",
		"Fix the cause in the message. If that is the disk or the file, `holdfast sqlite run` hands over once a standby is ready."),
	replica.AlarmApplication: recurring(atOnce(rule(notify.Critical, "This loses no commits, but the application does not serve.",
		"Read the application's log. After a deploy, go back to the last version. A failover helps only if the cause is on one host."))),
	replica.AlarmWriteLock: rule(notify.Critical, "This loses no commits, but no other commit succeeds.",
		"End the process that the message names, unless it is a migration."),
	replica.AlarmExclusive: rule(notify.Critical, "This loses no commits, but that process cannot use the database.",
		"Remove locking_mode=EXCLUSIVE from its settings."),
	replica.AlarmWAL: rule(notify.Warning, "This loses no commits. Queries slow down, and the disk may fill.",
		"End the long read transaction."),
	replica.AlarmFailover: rule(notify.Warning, "This loses no commits. If the primary fails, the application stays down.",
		"Fix each host's reason in `holdfast sqlite status`.", replica.AlarmNoPrimary, replica.AlarmLag, replica.AlarmUnrestorable, replica.AlarmApplication),
	replica.AlarmStandby: rule(notify.Warning, "This loses no commits. This standby's readers see old data, and it cannot take over.",
		"Fix the cause in the message, and check the primary with `holdfast sqlite status`.", replica.AlarmNoPrimary, replica.AlarmUnrestorable),
	replica.AlarmNotify: rule(notify.Warning, "This says nothing about it, but alarms may not reach you.",
		"Fix the receiver, then run `holdfast notify test --sqlite DB` on that host."),
	kindReplicaDamaged: atOnce(rule(notify.Critical, "The live database is safe, and holdfast uploads a new snapshot. Earlier restore points may be gone for good.",
		"Run `holdfast sqlite status --verify` to see what can be restored. Find out what deleted or changed the files, such as a lifecycle rule or a cleanup job.")),
	kindStandbyChanged: atOnce(rule(notify.Warning, "That change is not in the application's database.",
		"Find the program, such as a migration, and run it on the primary. Take the rows that you need from the kept file. If nothing has written, check the disk. "+plan.RollbackHint)),
	kindInterrupted: atOnce(rule(notify.Critical, "This loses no commits by itself, but the application does not serve.",
		"Check the network, the credentials and the store's status page. `holdfast sqlite status` shows where the application runs once the bucket is back.")),
	kindStandbyDown: rule(notify.Warning, "This loses no commits. There is one standby fewer.",
		"Check the host, and start holdfast there. It rejoins by itself.", replica.AlarmApplication),
}

func newFault(kind, host, source, text string) notify.Fault {
	return rules[kind].Fault(kind, host, source, text)
}

// hostFault has one key for all that keeps a host from being a standby, so that the host and the primary do not both tell it.
func hostFault(kind, host, node, text string) notify.Fault {
	f := newFault(kind, host, node, text)
	f.Key = "host/" + node
	return f
}

func primaryChange(p failover.Promotion, host string) notify.Fault {
	f := notify.Fault{Key: fmt.Sprint(kindPrimaryChanged, "/", p.Epoch), Kind: kindPrimaryChanged, Node: host, Event: true,
		Text:     fmt.Sprintf("%s replaced %s as the primary, in epoch %d", host, p.OldHost, p.Epoch),
		Severity: notify.Info, Meaning: "Nothing was lost.", Action: "If nobody planned this, read the old primary's log."}
	if p.Lossless && !p.Synchronous && p.Crashed.IsZero() && !p.Last.Resigned {
		f.Planned = plannedDeploy
	}
	if !p.Crashed.IsZero() {
		f.Text += ", because the application there ended with " + cmp.Or(p.Last.Exits.Error, "an error")
		f.Severity, f.Action = notify.Warning, "Read the application's log on "+p.OldHost+"."
		if p.Lossless {
			f.Key = fmt.Sprint(kindPrimaryChanged, "/crash/", p.Crashed.Truncate(crashLoopRepeat).Unix())
		}
	}
	switch {
	case p.Sealed:
	case p.Synchronous:
		f.Severity = notify.Warning
		f.Meaning = "Every acknowledged commit of the application was kept. The last commits of other programs, such as a cron job without `holdfast sqlite exec`, may be only in the file on " + p.OldHost + "."
		f.Action = "Find out why " + p.OldHost + " failed, and start it again. It rejoins by itself, and keeps its file as DB.old-TIME."
	case p.Lossless:
		f.Meaning = p.OldHost + " uploaded every commit before it stopped. Its file was not sealed, so anything written there since is missing."
	case p.Last.OtherWriter && p.Parent.TXID >= p.Last.TXID:
		f.Severity = notify.Warning
		f.Meaning = "The application's commits were all kept. Another program, such as a console, had a write transaction open on " + p.OldHost + ". What it commits reaches only that host's file."
		f.Action = "End that transaction. The host then rejoins, and keeps any such rows in DB.old-TIME."
	default:
		f.Severity = notify.Critical
		f.Meaning = "Commits after " + p.Through.UTC().Format("Jan 2 15:04:05 MST") + " may be missing. The old primary's file has them, unless it was deleted."
		f.Action = "If that file still exists, take what you need from it. The old primary copies it to DB.old-TIME when it rejoins."
	}
	if !p.Fenced {
		f.Action = "Make sure that the old primary's application is stopped. " + f.Action
	}
	return f
}

// replicaDamage is an event, because the repair can end the alarm before anybody is told.
func replicaDamage(host string, at time.Time, cause error) notify.Fault {
	f := newFault(kindReplicaDamaged, host, "", fmt.Sprintf("at %s, files in the bucket were found missing or changed: %v", at.UTC().Format(time.TimeOnly+" MST"), cause))
	f.Key, f.Event = fmt.Sprint(kindReplicaDamaged, "/", at.Unix()), true
	return f
}

// Interruption is a time for which the application could not run, because its lease had expired.
type Interruption struct {
	Began   time.Time
	Length  time.Duration // so far
	Resumed bool
	Killed  bool
}

func interruption(host string, i Interruption) notify.Fault {
	what := "is paused"
	if i.Resumed {
		what = fmt.Sprintf("was paused for %.1f s", i.Length.Seconds())
	} else if i.Killed {
		what = "was stopped"
	}
	f := newFault(kindInterrupted, host, "", fmt.Sprintf("the application on %s %s, because the bucket had not renewed its lease by %s", host, what, i.Began.UTC().Format(time.TimeOnly+" MST")))
	f.Key, f.Event = fmt.Sprint(kindInterrupted, "/", i.Began.Unix()), true
	if i.Resumed {
		f.Severity, f.Meaning = notify.Warning, "Nothing was lost, and the application serves again."
		f.Action = "Check the store's status page. A synchronous standby keeps the application running while the bucket stalls."
	}
	return f
}

// strayWrite is told once a day, because a cron job repeats it.
func strayWrite(host, node, kept string, at time.Time) notify.Fault {
	f := newFault(kindStandbyChanged, host, "", fmt.Sprintf("a database on %s was changed, created or replaced while that host was a standby or stopped, and is kept as %s", host, kept))
	f.Key, f.Event = fmt.Sprint(kindStandbyChanged, "/", node, "/", at.UTC().Format(time.DateOnly)), true
	return f
}
