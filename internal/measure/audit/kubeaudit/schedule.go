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
	day = 24 * time.Hour
	// rareBackups is longer than any month.
	rareBackups = 35 * day
	// frequentBackups is too short for any base backup to be meant.
	frequentBackups = 5 * time.Minute
)

// parseSchedule reads a schedule as CloudNativePG does: seconds come first, and the weekday is optional.
func parseSchedule(text string) (cron.Schedule, error) {
	s, err := cron.NewParser(cron.Second | cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.DowOptional | cron.Descriptor).Parse("TZ=UTC " + text)
	if err == nil && s.Next(time.Unix(0, 0)).IsZero() {
		return nil, fmt.Errorf("%q names no date", text)
	}
	return s, err
}

// intervals returns the shortest and the longest time between two runs. It looks at
// the first runs, and at the next run from each week of a year.
func intervals(s cron.Schedule) (shortest, longest time.Duration) {
	start := time.Date(2024, 1, 1, 0, 0, 0, 0, time.UTC)
	shortest = 1<<63 - 1
	for week := range 53 {
		from := start.AddDate(0, 0, 7*week)
		run := s.Next(from)
		longest = max(longest, run.Sub(from))
		for range 3 {
			next := s.Next(run)
			shortest, longest, run = min(shortest, next.Sub(run)), max(longest, next.Sub(run)), next
		}
	}
	return shortest, longest
}

// frequency is "every day", "every 6 hours" or "at intervals of 1 hour to 334 days".
func frequency(s cron.Schedule) string {
	words := func(d time.Duration) string {
		for _, u := range []struct {
			size time.Duration
			name string
		}{{day, "day"}, {time.Hour, "hour"}, {time.Minute, "minute"}} {
			if d >= u.size {
				return count(int(d/u.size), u.name, u.name+"s")
			}
		}
		return count(int(d/time.Second), "second", "seconds")
	}
	shortest, longest := intervals(s)
	switch {
	case shortest >= 28*day && longest <= 31*day:
		return "every month"
	case words(shortest) == words(longest):
		return "every " + strings.TrimPrefix(words(shortest), "1 ")
	}
	return "at intervals of " + words(shortest) + " to " + words(longest)
}

func (s scheduledBackup) patch(fields string) string {
	return kubectl(s.object, "patch", "scheduledbackups.postgresql.cnpg.io", s.name(), "--type=merge", "-p", `{"spec":{`+fields+`}}`)
}

func (s scheduledBackup) setSchedule(text string) string {
	return s.patch(fmt.Sprintf(`"schedule":%q`, text))
}

func (k checker) scheduleSyntax(s scheduledBackup) {
	if hasVariable(s.Spec.Schedule) {
		k.skip("Schedule", s.object, "it is a variable without a value")
		return
	}
	fields := strings.Fields(s.Spec.Schedule)
	actual, err := parseSchedule(s.Spec.Schedule)
	withSeconds := "0 " + strings.Join(fields, " ")
	crontab, crontabErr := parseSchedule(withSeconds)
	isCrontab := len(fields) == 5 && crontabErr == nil
	invalid := fmt.Sprintf("The schedule %q is invalid.", s.Spec.Schedule)
	switch {
	case err != nil && isCrontab:
		k.add(audit.Risk, "invalid-schedule", s.object, invalid+" CloudNativePG reads the first field as seconds.", "No backup starts.",
			"Add the seconds field, to run it "+frequency(crontab)+".", s.setSchedule(withSeconds))
		return
	case err != nil:
		k.add(audit.Risk, "invalid-schedule", s.object, invalid, "No backup starts.",
			"Use six fields, beginning with seconds. This command runs it every day at 02:00 UTC.", s.setSchedule("0 0 2 * * *"))
		return
	}
	shortest, longest := intervals(actual)
	// With an hour and every month, five fields are a sound schedule that only omits the weekday.
	meantAsRead := len(fields) == 5 && !slices.Contains([]string{"*", "?", "*/1"}, fields[2]) && longest <= rareBackups
	switch {
	case isCrontab && !meantAsRead && longestOf(crontab) <= max(longest, 7*day):
		severity := audit.Warning
		if longest > rareBackups {
			severity = audit.Risk
		}
		k.add(severity, "five-field-schedule", s.object, fmt.Sprintf("The schedule %q has five fields, and CloudNativePG reads the first as seconds.", s.Spec.Schedule),
			fmt.Sprintf("It runs %s; in a crontab it would run %s.", frequency(actual), frequency(crontab)),
			"If the crontab's meaning is intended, add the seconds field.", s.setSchedule(withSeconds))
	case longest > rareBackups:
		k.add(audit.Warning, "schedule-interval", s.object, fmt.Sprintf("The schedule %q runs %s.", s.Spec.Schedule, frequency(actual)),
			"A restore must replay all WAL since the last base backup.", "Take one at least every week. The fields are second, minute, hour, day, month and weekday.")
	case shortest < frequentBackups:
		k.add(audit.Warning, "schedule-interval", s.object, fmt.Sprintf("The schedule %q runs %s.", s.Spec.Schedule, frequency(actual)),
			"Base backups pile up, and load the database and the bucket.", "Correct it. The fields are second, minute, hour, day, month and weekday.")
	}
}

// belongsTo reports whether a schedule names the cluster, and no closer one of that name.
func (k checker) belongsTo(s scheduledBackup, c cluster) bool {
	if c.from.root == c.from.file && s.from.root != s.from.file && s.Metadata.Namespace != "" {
		return s.names(c) // a manifest that is applied by hand, as for a restore, replaces the rendered Cluster
	}
	return s.names(c) && slices.ContainsFunc(closest(s.object, k.clusters.near(s.object), s.names), func(n cluster) bool { return n.key() == c.key() })
}

func (s scheduledBackup) names(c cluster) bool {
	return s.Spec.Cluster.Name == c.name() && s.sameNamespace(c.object)
}

// scheduleTarget reports a schedule for a Cluster that is not there, beside others that are.
func (k checker) scheduleTarget(s scheduledBackup) {
	if s.Spec.Suspend || slices.ContainsFunc(k.clusters.near(s.object), s.names) {
		return
	}
	neighbours := slices.DeleteFunc(slices.Clone(k.clusters.items), func(c cluster) bool { return !s.from.appliedWith(c.from) })
	open := func(c cluster) bool { return hasVariable(c.name(), s.Spec.Cluster.Name) || c.from.doubt != "" }
	hidden := func(g gap) bool { return g.file != "" }
	installsDatabase := func(r release) bool { return len(k.databasesOf(r)) > 0 }
	if len(neighbours) == 0 && (!k.live || !k.clusters.known) ||
		slices.ContainsFunc(neighbours, open) || slices.ContainsFunc(k.gaps, hidden) || slices.ContainsFunc(k.releases, installsDatabase) {
		return
	}
	k.add(audit.Warning, "schedule-without-cluster", s.object, "spec.cluster.name matches no Cluster in its namespace.",
		"It backs up nothing.", "Correct spec.cluster.name or the namespace, or delete it.")
}

// schedulesOf returns the cluster's active schedules.
func (k checker) schedulesOf(c cluster, a archive) []cron.Schedule {
	var schedules []cron.Schedule
	active, unsure := false, ""
	for _, s := range k.schedules.near(c.object) {
		switch {
		case s.from.doubt != "" && s.sameNamespace(c.object):
			unsure = s.String() + ": " + s.from.doubt
		case !k.belongsTo(s, c):
			if s.sameNamespace(c.object) && hasVariable(s.Spec.Cluster.Name) != hasVariable(c.name()) && s.from.root == c.from.root {
				unsure = "the name of the Cluster is a variable without a value"
			}
		case s.from.unknownField("spec.suspend") != "":
			unsure = "spec.suspend is a variable without a value"
		case !s.Spec.Suspend:
			active = true
			k.backupMethod(s, c, a)
			if parsed, err := parseSchedule(s.Spec.Schedule); err == nil {
				schedules = append(schedules, parsed)
			}
		}
	}
	switch {
	case active:
	case unsure != "":
		k.skip("Backup schedule", c.object, unsure)
	case k.wouldSee(c.object, "Backup schedules", k.schedules.visibility):
		k.add(audit.Risk, "no-backup-schedule", c.object, "No active ScheduledBackup names this cluster.", "Archived WAL cannot be restored without a base backup.",
			fmt.Sprintf(`Resume or create a ScheduledBackup for it, with schedule: "0 0 2 * * *", %s and immediate: true.`, c.workingMethod(a).yaml))
	}
	return schedules
}

// method is a backup method as fields of a ScheduledBackup.
type method struct{ yaml, json string }

// workingMethod returns the method that the cluster is configured for.
func (c cluster) workingMethod(a archive) method {
	const noSnapshotOptions = `,"online":null,"onlineConfiguration":null`
	switch {
	case a.plugin != "":
		return method{"method: plugin, pluginConfiguration.name: " + a.plugin, fmt.Sprintf(`"method":"plugin","pluginConfiguration":{"name":%q}`, a.plugin)}
	case c.Spec.Backup.BarmanObjectStore != nil:
		return method{"method: barmanObjectStore", `"method":"barmanObjectStore","pluginConfiguration":null` + noSnapshotOptions}
	}
	return method{"method: volumeSnapshot", `"method":"volumeSnapshot","pluginConfiguration":null`}
}

// backupMethod applies the prerequisites that CloudNativePG checks before it starts a backup.
func (k checker) backupMethod(s scheduledBackup, c cluster, a archive) {
	var problem string
	switch name, plugin := cmp.Or(s.Spec.Method, "barmanObjectStore"), s.Spec.PluginConfiguration.Name; {
	case hasVariable(name, plugin):
		k.skip("Backup method", s.object, "it is a variable without a value")
	case name == "barmanObjectStore":
		if c.Spec.Backup.BarmanObjectStore == nil {
			problem = "The method is barmanObjectStore (the default), but the Cluster has no spec.backup.barmanObjectStore."
		}
	case name == "volumeSnapshot":
		if c.Spec.Backup.VolumeSnapshot == nil {
			problem = "The method is volumeSnapshot, but the Cluster has no spec.backup.volumeSnapshot."
		}
	case name != "plugin":
		problem = fmt.Sprintf("There is no method %q.", name)
	case plugin == "":
		problem = "The method is plugin, but pluginConfiguration names none."
	case !slices.ContainsFunc(c.Spec.Plugins, func(p clusterPlugin) bool { return (p.Name == plugin || hasVariable(p.Name)) && enabled(p.Enabled) }):
		if plugin != a.plugin { // otherwise the Cluster misspells it, which is reported
			problem = "The method is plugin, but the Cluster does not enable the plugin " + plugin + "."
		}
	}
	if working := c.workingMethod(a); problem != "" {
		k.add(audit.Risk, "backup-method", s.object, problem, "Every scheduled backup fails.", "Use what the Cluster has: "+working.yaml+".", s.patch(working.json))
	}
}

func longestOf(s cron.Schedule) time.Duration {
	_, longest := intervals(s)
	return longest
}
