package alerts

import (
	"cmp"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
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

// hostFault has one key for all that keeps a host from being a standby, so that the host and the primary do not both tell it.
func hostFault(kind alarm.Kind, host, node, text string) notify.Fault {
	f := notify.NewFault(kind, host, node, text)
	f.Key = "host/" + node
	return f
}

func primaryChange(p failover.Promotion, host string) notify.Fault {
	f := notify.NewFault(alarm.SQLitePrimaryChanged, host, "", fmt.Sprintf("%s replaced %s as the primary, in epoch %d", host, p.OldHost, p.Epoch))
	f.Key, f.Event = fmt.Sprint(f.Kind, "/", p.Epoch), true
	if p.Lossless && !p.Synchronous && p.Crashed.IsZero() && !p.Last.Resigned {
		f.Planned = plannedDeploy
	}
	if !p.Crashed.IsZero() {
		f.Text += ", because the application there ended with " + cmp.Or(p.Last.Exits.Error, "an error")
		f.Severity, f.Action = alarm.Warning, "Read the application's log on "+p.OldHost+"."
		if p.Lossless {
			f.Key = fmt.Sprint(alarm.SQLitePrimaryChanged, "/crash/", p.Crashed.Truncate(crashLoopRepeat).Unix())
		}
	}
	switch {
	case p.Sealed && p.FilesKept:
	case p.Sealed:
		f.Meaning = "Every commit was kept."
	case p.Synchronous:
		f.Severity = alarm.Warning
		f.Meaning = p.KeptBySynchronous()
		f.Action = "Find out why " + p.OldHost + " failed, and start it again. It rejoins by itself, and keeps its file as DB.old-TIME."
	case p.Lossless:
		f.Meaning = p.OldHost + " uploaded every commit before it stopped. Its file was not sealed, so anything written there since is missing."
	case p.Last.OtherWriter && p.Parent.TXID >= p.Last.TXID:
		f.Severity = alarm.Warning
		f.Meaning = "The application's commits were all kept. Another program, such as a console, had a write transaction open on " + p.OldHost + ". What it commits reaches only that host's file."
		f.Action = "End that transaction. The host then rejoins, and keeps any such rows in DB.old-TIME."
	default:
		f.Severity = alarm.Critical
		f.Meaning = "Commits after " + p.Through.UTC().Format("Jan 2 15:04:05 MST") + " may be missing. The old primary's file has them, unless it was deleted."
		f.Action = "If that file still exists, take what you need from it. The old primary copies it to DB.old-TIME when it rejoins."
	}
	for _, more := range []string{p.LogFate(), p.FileLoss()} {
		if more != "" {
			f.Meaning += " " + more
		}
	}
	if !p.Fenced {
		f.Action = "Make sure that the old primary's application is stopped. " + f.Action
	}
	return f
}

// replicaDamage is an event, because the repair can end the alarm before anybody is told.
func replicaDamage(host string, at time.Time, cause error) notify.Fault {
	f := notify.NewFault(alarm.SQLiteReplicaDamaged, host, "", fmt.Sprintf("at %s, files in the bucket were found missing or changed: %v", at.UTC().Format(time.TimeOnly+" MST"), cause))
	f.Key, f.Event = fmt.Sprint(alarm.SQLiteReplicaDamaged, "/", at.Unix()), true
	return f
}

// Interruption is a time for which the application could not run, because its lease had expired.
type Interruption struct {
	Began   time.Time
	Length  time.Duration // so far
	Resumed bool
	Killed  bool
}

// disagreement is told once an hour, because a lasting cause repeats it in each new epoch.
func disagreement(host, node string, at time.Time, cause error) notify.Fault {
	f := notify.NewFault(alarm.SQLiteReplicaDamaged, host, "", fmt.Sprintf("the standby on %s cannot verify its commit log: %v", host, cause))
	f.Key, f.Event = fmt.Sprint(f.Kind, "/log/", node, "/", at.Truncate(time.Hour).Unix()), true
	f.Meaning = "The primary's file is not affected, but the standby's log or the latest uploads are wrong. The primary uploads a new snapshot, and no failover is automatic until the standby has restored it."
	f.Action = "Check that `holdfast sqlite status` says `Failover: ready` again. Report the message as a bug, with the application's SQLite version."
	return f
}

func interruption(host string, i Interruption) notify.Fault {
	what := "is paused"
	if i.Resumed {
		what = fmt.Sprintf("was paused for %.1f s", i.Length.Seconds())
	} else if i.Killed {
		what = "was stopped"
	}
	f := notify.NewFault(alarm.SQLiteInterrupted, host, "", fmt.Sprintf("the application on %s %s, because the bucket had not renewed its lease by %s", host, what, i.Began.UTC().Format(time.TimeOnly+" MST")))
	f.Key, f.Event = fmt.Sprint(alarm.SQLiteInterrupted, "/", i.Began.Unix()), true
	if i.Resumed {
		f.Severity, f.Meaning = alarm.Warning, "Nothing was lost, and the application serves again."
		f.Action = "Check the store's status page. A synchronous standby keeps the application running while the bucket stalls."
	}
	return f
}

func replacement(host string, epoch uint64, wayBack string) notify.Fault {
	f := notify.NewFault(alarm.SQLitePrimaryChanged, host, "", fmt.Sprintf("a program on %s has replaced the database, as an application's own restore does, and epoch %d begins with the new one", host, epoch))
	f.Key, f.Event, f.Severity = fmt.Sprint(f.Kind, "/", epoch), true, alarm.Warning
	f.Meaning, f.Action = "The earlier commits are no longer in the application's database.", "If nobody planned this, "+wayBack
	return f
}

func refusedReplacement(host, path string, cause error, at time.Time) notify.Fault {
	f := notify.NewFault(alarm.SQLitePrimaryChanged, host, "", fmt.Sprintf("a program on %s has replaced %s, but the new file cannot be used: %v", host, path, cause))
	f.Key, f.Event, f.Severity = fmt.Sprint(f.Kind, "/refused/", at.Unix()), true, alarm.Warning
	f.Meaning, f.Action = "The replicated database stays the newest state, and the new file is kept.", "If this was a restore, stop holdfast and roll the database back."
	return f
}

func overlap(host string, successor *replica.Epoch) notify.Fault {
	f := notify.NewFault(alarm.SQLitePrimaryChanged, host, "", fmt.Sprintf(
		"the application on %s ran on without the bucket, where %s has continued the database in epoch %d", host, successor.Host, successor.Number))
	f.Key, f.Event, f.Severity = fmt.Sprint(f.Kind, "/overlap/", successor.Number), true, alarm.Critical
	f.Meaning = fmt.Sprintf("It is stopped now. Its commits of that time are only on %s, in the database file or in its copy DB.old-TIME.", host)
	f.Action = "Copy the rows that you need from that file to the new primary."
	return f
}

// ownFile is told once a day, because the host's log names every file.
func ownFile(host, node, path string, at time.Time) notify.Fault {
	f := notify.NewFault(alarm.SQLiteStandbyModified, host, "", fmt.Sprintf("the standby on %s has files that the primary lacks or has in another version, such as %s", host, path))
	f.Key, f.Event = fmt.Sprint(alarm.SQLiteStandbyModified, "/files/", node, "/", at.UTC().Format(time.DateOnly)), true
	f.Meaning, f.Action = "They are kept on that host, but the application does not see them.", "That host's log names each file. Copy those that you need to the primary, and delete the others."
	return f
}

// strayWrite is told once a day, because a cron job repeats it.
func strayWrite(host, node, kept string, at time.Time) notify.Fault {
	f := notify.NewFault(alarm.SQLiteStandbyModified, host, "", fmt.Sprintf("a database on %s was changed, created or replaced while that host was a standby or stopped, and is kept as %s", host, kept))
	f.Key, f.Event = fmt.Sprint(alarm.SQLiteStandbyModified, "/", node, "/", at.UTC().Format(time.DateOnly)), true
	return f
}
