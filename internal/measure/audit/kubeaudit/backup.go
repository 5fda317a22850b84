package kubeaudit

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/robfig/cron/v3"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
)

const (
	// A backup is stale after two missed runs, but not before minStaleAge.
	minStaleAge = 24 * time.Hour
	// unscheduledStaleAge applies when no schedule is known.
	unscheduledStaleAge = 8 * 24 * time.Hour

	addArchive = "Create a Barman Cloud ObjectStore with a bucket in another location, list it in spec.plugins with isWALArchiver: true, and add a ScheduledBackup. " +
		"`holdfast advise --kubernetes --without holdfast --write DIR` writes an example."
)

// archive is where a cluster sends its WAL.
type archive struct {
	configured bool
	plugin     bool
	store      *barmanStore // nil if unknown
	lastBackup time.Time
}

func (k checker) backup(c cluster) {
	k.snapshotClass(c)
	a := k.archiveOf(c)
	switch {
	case a.configured:
		k.backupLocation(c, a.store)
	case c.isReplica():
		return
	case c.Spec.Backup.VolumeSnapshot != nil:
		k.add(audit.Risk, "no-wal-archive", c.object, "The only backups are volume snapshots.",
			"A restore loses everything since the last snapshot, and snapshots can be lost with their volumes.", addArchive)
	default:
		k.add(audit.Risk, "no-backup", c.object, "No WAL archive or backup is configured.",
			"A dropped table, a deleted Cluster or the loss of the site cannot be undone.", addArchive)
		return
	}
	schedules := k.schedulesOf(c, a)
	if c.isRunning() {
		k.backupState(c, a, schedules)
	} else {
		k.report.Skip("Age and result of backups", "a Cluster has no status or is hibernated")
	}
}

func (k checker) archiveOf(c cluster) archive {
	if store := c.Spec.Backup.BarmanObjectStore; store != nil {
		return archive{configured: true, store: store}
	}
	for _, p := range c.Spec.Plugins {
		name := p.Parameters.BarmanObjectName
		if !enabled(p.Enabled) || !p.IsWALArchiver && name == "" {
			continue
		}
		a := archive{configured: true, plugin: true}
		for _, s := range k.stores.items {
			if s.name() == name && s.sameNamespace(c.object) {
				a.store = &s.Spec.Configuration
				a.lastBackup = s.Status.ServerRecoveryWindow[cmp.Or(p.Parameters.ServerName, c.name())].LastSuccessfulBackupTime
			}
		}
		if name != "" && a.store == nil && (k.stores.notInstalled || k.can("ObjectStores", k.stores.visibility)) {
			k.add(audit.Risk, "object-store-missing", c.object, "The ObjectStore "+name+" does not exist.", "Nothing is archived, and WAL fills the disk.",
				"Install the Barman Cloud plugin and create the ObjectStore in the Cluster's namespace, or correct barmanObjectName.")
		}
		return a
	}
	return archive{}
}

func (k checker) snapshotClass(c cluster) {
	snapshot := c.Spec.Backup.VolumeSnapshot
	if snapshot == nil || !k.snapshotClasses.notInstalled && !k.can("VolumeSnapshotClasses", k.snapshotClasses.visibility) {
		return
	}
	for _, name := range slices.Compact([]string{snapshot.ClassName, cmp.Or(snapshot.WALClassName, snapshot.ClassName)}) {
		if !slices.ContainsFunc(k.snapshotClasses.items, func(o object) bool {
			return o.name() == name || name == "" && o.Metadata.Annotations["snapshot.storage.kubernetes.io/is-default-class"] == "true"
		}) {
			k.add(audit.Risk, "snapshot-class-missing", c.object, "The VolumeSnapshotClass "+cmp.Or(name, "(default)")+" does not exist.", "Every snapshot backup fails.",
				"Create it, or name an existing one in spec.backup.volumeSnapshot.className.", "kubectl get volumesnapshotclasses")
		}
	}
}

// parseSchedule reads a schedule as CloudNativePG does: seconds come first, and the weekday is optional.
func parseSchedule(text string) (cron.Schedule, error) {
	return cron.NewParser(cron.Second | cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.DowOptional | cron.Descriptor).Parse("TZ=UTC " + text)
}

func (s scheduledBackup) patch(fields string) string {
	return kubectl(s.object, "patch", "scheduledbackups.postgresql.cnpg.io", s.name(), "--type=merge", "-p", `{"spec":{`+fields+`}}`)
}

func (k checker) scheduleSyntax(s scheduledBackup) {
	if fields := strings.Fields(s.Spec.Schedule); len(fields) == 5 {
		k.add(audit.Warning, "five-field-schedule", s.object, fmt.Sprintf("The schedule %q has five fields, but CloudNativePG reads the first as seconds.", s.Spec.Schedule),
			"A schedule that is daily in a crontab runs every hour.", "Add the seconds field.", s.patch(fmt.Sprintf(`"schedule":%q`, "0 "+strings.Join(fields, " "))))
	} else if _, err := parseSchedule(s.Spec.Schedule); err != nil {
		k.add(audit.Risk, "invalid-schedule", s.object, fmt.Sprintf("The schedule %q is invalid.", s.Spec.Schedule), "No backup starts.",
			"Use six fields, beginning with seconds.", s.patch(`"schedule":"0 0 2 * * *"`))
	}
}

// schedulesOf returns the cluster's active schedules.
func (k checker) schedulesOf(c cluster, a archive) []cron.Schedule {
	var schedules []cron.Schedule
	active := false
	for _, s := range k.schedules.items {
		if s.Spec.Cluster.Name != c.name() || !s.sameNamespace(c.object) || s.Spec.Suspend {
			continue
		}
		active = true
		if a.plugin && cmp.Or(s.Spec.Method, "barmanObjectStore") == "barmanObjectStore" {
			k.add(audit.Risk, "backup-method", s.object, "The method is barmanObjectStore (the default), but the Cluster archives through a plugin.", "Every scheduled backup fails.",
				"Use the plugin.", s.patch(`"method":"plugin","pluginConfiguration":{"name":"barman-cloud.cloudnative-pg.io"}`))
		}
		if parsed, err := parseSchedule(s.Spec.Schedule); err == nil {
			schedules = append(schedules, parsed)
		}
	}
	if !active && k.can("Backup schedules", k.schedules.visibility) {
		k.add(audit.Risk, "no-backup-schedule", c.object, "No active ScheduledBackup names this cluster.", "Archived WAL cannot be restored without a base backup.",
			fmt.Sprintf(`Resume or create a ScheduledBackup with cluster.name: %s, schedule: "0 0 2 * * *" and immediate: true.`, c.name()))
	}
	return schedules
}

func (k checker) backupState(c cluster, a archive, schedules []cron.Schedule) {
	last, _ := time.Parse(time.RFC3339, c.Status.LastSuccessfulBackup)
	last = later(last, a.lastBackup)
	var lastFailure time.Time
	for _, b := range k.backups.items {
		switch {
		case b.Spec.Cluster.Name != c.name() || !b.sameNamespace(c.object):
		case b.Status.Phase == "completed":
			last = later(last, b.Status.StoppedAt)
		case b.Status.Phase == "failed" || b.Status.Phase == "walArchivingFailing":
			lastFailure = later(lastFailure, b.Metadata.CreationTimestamp)
		}
	}
	failing := lastFailure.After(last)
	for _, condition := range c.Status.Conditions {
		// LastBackupSucceeded is also False while a backup runs.
		failing = failing || condition.Type == "LastBackupSucceeded" && condition.Reason == "LastBackupFailed"
		if condition.Type == "ContinuousArchiving" && condition.Status == "False" {
			k.add(audit.Risk, "archiving-failing", c.object, "WAL archiving is failing.", "New commits are in no backup, and WAL fills the disk.",
				"Check the bucket and its credentials. The primary's log has the error.", kubectl(c.object, "logs", c.Status.CurrentPrimary, "--all-containers", "--tail=50"))
		}
	}
	const fix = "Read the ERROR column, correct the cause, and take a backup with `kubectl cnpg backup`."
	show := kubectl(c.object, "get", "backups.postgresql.cnpg.io")
	switch {
	case failing:
		k.add(audit.Risk, "backup-failing", c.object, "The latest backup failed.", "A restore depends on an older backup, if there is one.", fix, show)
	case last.IsZero():
		if k.can("Age of backups", k.backups.visibility) {
			k.add(audit.Risk, "no-backup", c.object, "No base backup has completed.", "The cluster cannot be restored.", "Take one with `kubectl cnpg backup`, and check that it completes.", show)
		}
	case k.now.After(staleAt(last, schedules)):
		k.add(audit.Risk, "backup-stale", c.object, "The latest backup is from "+last.UTC().Format("2006-01-02 15:04 UTC")+".",
			"A restore needs every WAL file since then, and takes longer each day.", fix, show)
	}
}

func staleAt(last time.Time, schedules []cron.Schedule) time.Time {
	var due []time.Time
	for _, s := range schedules {
		due = append(due, later(s.Next(s.Next(last)), last.Add(minStaleAge)))
	}
	if len(due) == 0 {
		return last.Add(unscheduledStaleAge)
	}
	return slices.MinFunc(due, time.Time.Compare)
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
