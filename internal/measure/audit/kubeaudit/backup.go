package kubeaudit

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/robfig/cron/v3"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
)

const (
	// A backup is stale after two missed runs, but not before minStaleAge.
	minStaleAge = 24 * time.Hour
	// unscheduledStaleAge applies when no schedule is known.
	unscheduledStaleAge = 8 * 24 * time.Hour

	addArchive = "Create a Barman Cloud ObjectStore with a bucket in another location, list it in spec.plugins with isWALArchiver: true, and add a ScheduledBackup. " +
		"`holdfast advise --kubernetes --without holdfast --write DIR` writes an example."

	barmanPlugin = "barman-cloud.cloudnative-pg.io"
)

// archivingPlugin matches the names of the other plugins that archive WAL.
var archivingPlugin = regexp.MustCompile(`backrest|wal-?g|klio`)

// archive is where a cluster sends its WAL.
type archive struct {
	configured bool
	plugin     string       // its name, if one archives
	object     string       // the name of the Barman Cloud ObjectStore
	store      *barmanStore // nil if unknown
	serverName string       // the folder below destinationPath
	lastBackup time.Time
}

// folder is the URL of the archive, or "" if it is not known.
func (a archive) folder() string {
	if a.store == nil || a.store.DestinationPath == "" {
		return ""
	}
	return strings.TrimRight(a.store.DestinationPath, "/") + "/" + a.serverName
}

func (a archive) sameAs(b archive) bool {
	endpoint := func(s *barmanStore) string { return strings.ToLower(strings.TrimRight(s.EndpointURL, "/")) }
	return a.folder() != "" && a.folder() == b.folder() && endpoint(a.store) == endpoint(b.store)
}

func (k checker) backup(c cluster) {
	k.snapshotClass(c)
	a := k.archiveOf(c)
	switch {
	case a.configured:
		k.archiving(c, a)
		k.storeAddress(c, a.store)
		k.sharedArchive(c, a)
		k.backupLocation(c, a.store)
	case c.isReplica():
		return
	case c.Spec.Backup.VolumeSnapshot != nil:
		k.add(audit.Risk, "no-wal-archive", c.object, "The only backups are volume snapshots.",
			"A restore loses everything since the last snapshot, and snapshots can be lost with their volumes.", addArchive)
	default:
		k.add(audit.Risk, "no-backup", c.object, "No WAL archive or backup is configured.",
			"A dropped table, a deleted Cluster or the loss of the site cannot be undone.", addArchive)
		for _, s := range k.schedules.near(c.object) {
			if k.belongsTo(s, c) && !s.Spec.Suspend {
				k.add(audit.Risk, "backup-method", s.object, "The method is "+cmp.Or(s.Spec.Method, "barmanObjectStore (the default)")+", but the Cluster is not configured for it.",
					"Every scheduled backup fails.", "Give the Cluster an archive first.")
			}
		}
		return
	}
	schedules := k.schedulesOf(c, a)
	if c.isRunning() {
		k.backupState(c, a, schedules)
	} else {
		k.note("Age and result of backups", "Age and result of backups", "only the status of a running Cluster shows them")
	}
}

func (k checker) archiveOf(c cluster) archive {
	if store := c.Spec.Backup.BarmanObjectStore; store != nil {
		return archive{configured: true, store: store, serverName: cmp.Or(store.ServerName, c.name())}
	}
	for _, p := range c.Spec.Plugins {
		// CloudNativePG hands WAL to every enabled plugin that can archive, also without isWALArchiver.
		if enabled(p.Enabled) && (p.IsWALArchiver || p.Parameters.BarmanObjectName != "" || archivingPlugin.MatchString(p.Name)) {
			return k.pluginArchive(c, p)
		}
	}
	return archive{}
}

func (k checker) pluginArchive(c cluster, p clusterPlugin) archive {
	a := archive{configured: true, plugin: p.Name, object: p.Parameters.BarmanObjectName, serverName: cmp.Or(p.Parameters.ServerName, c.name())}
	if a.object != "" {
		a.plugin = barmanPlugin
	}
	for _, s := range closest(c.object, k.stores.near(c.object), func(s objectStore) bool { return s.name() == a.object && s.sameNamespace(c.object) }) {
		a.store, a.lastBackup = &s.Spec.Configuration, s.Status.ServerRecoveryWindow[a.serverName].LastSuccessfulBackupTime
	}
	return a
}

// archiving reports an archive that is configured and yet receives no WAL.
func (k checker) archiving(c cluster, a archive) {
	const skipKey, nothingArchived = "cnpg.io/skipWalArchiving", "Nothing is archived, and WAL fills the disk."
	if c.Metadata.Annotations[skipKey] == "enabled" {
		k.add(audit.Risk, "wal-archiving-off", c.object, "The annotation "+skipKey+" turns archive_mode off.",
			"No WAL is archived, so a base backup in the bucket cannot be restored.", "Remove the annotation, which restarts the instances. Then take a new base backup.",
			kubectl(c.object, "annotate", clusterResource, c.name(), skipKey+"-"))
	}
	if c.Spec.PostgreSQL.Parameters["archive_timeout"] == "0" {
		k.add(audit.Warning, "archive-timeout-off", c.object, "archive_timeout is 0.", "On a quiet database, commits can stay out of the archive for days.",
			"Use CloudNativePG's default.", c.patch(`"postgresql":{"parameters":{"archive_timeout":"5min"}}`))
	}
	archivers := 0
	for _, p := range c.Spec.Plugins {
		if !enabled(p.Enabled) {
			continue
		}
		if p.IsWALArchiver {
			archivers++
		}
		if p.Parameters.BarmanObjectName != "" && p.Name != barmanPlugin && !hasVariable(p.Name) {
			k.add(audit.Risk, "plugin-name", c.object, fmt.Sprintf("No plugin is named %q.", p.Name), nothingArchived, "Write "+barmanPlugin+" in spec.plugins.")
		}
	}
	if archivers > 1 || archivers == 1 && c.Spec.Backup.BarmanObjectStore != nil {
		k.add(audit.Risk, "cluster-refused", c.object, "Two WAL archivers are configured.", "The operator refuses this Cluster, so none of its changes apply.",
			"Keep one: spec.backup.barmanObjectStore, or one plugin with isWALArchiver.")
	}
	const fix = "Install the Barman Cloud plugin and create the ObjectStore in the Cluster's namespace, or correct barmanObjectName."
	switch {
	case a.plugin != barmanPlugin || a.store != nil:
	case a.object == "":
		k.add(audit.Risk, "object-store-missing", c.object, "The Barman Cloud plugin has no barmanObjectName parameter.", "Nothing is archived.", fix)
	case slices.ContainsFunc(k.stores.near(c.object), func(s objectStore) bool {
		return s.sameNamespace(c.object) && (s.from.doubt != "" || hasVariable(s.name()) != hasVariable(a.object) && s.from.root == c.from.root)
	}):
		k.skip("ObjectStore", c.object, "its name is not known before it is rendered")
	case k.stores.notInstalled || k.can("ObjectStores", k.stores.visibility) && k.wouldSee(c.object, "ObjectStores", k.stores.visibility):
		k.add(audit.Risk, "object-store-missing", c.object, "The ObjectStore that barmanObjectName names does not exist.", nothingArchived, fix)
	}
}

// archivingTo returns the clusters that are known to archive to a folder.
func (k checker) archivingTo(folder string) []cluster {
	if k.byFolder == nil {
		k.byFolder = map[string][]cluster{}
		for _, c := range k.clusters.items {
			its := k.archiveOf(c).folder()
			if its != "" && k.doubtOf(c.object) == "" {
				k.byFolder[its] = append(k.byFolder[its], c)
			}
		}
	}
	return k.byFolder[folder]
}

// sharedArchive reports a folder that two clusters write to, or that a cluster both restores from and writes to.
func (k checker) sharedArchive(c cluster, a archive) {
	const fix = "Give each Cluster a serverName or a destinationPath of its own, then take a new base backup."
	for _, other := range k.archivingTo(a.folder()) {
		if other.key() == c.key() || !a.sameAs(k.archiveOf(other)) {
			continue
		}
		consequence := "The second to start cannot archive, or they overwrite each other's WAL, and a restore can return the wrong database."
		switch {
		case c.name() != other.name() || !c.sameNamespace(other.object):
			if !hasVariable(a.folder(), a.store.EndpointURL) || c.from.root == other.from.root {
				k.addShared(audit.Risk, "shared-archive", c.object, "Several Clusters archive to "+a.folder()+".", consequence, fix)
			}
		case c.from.file == other.from.file && !hasVariable(a.folder(), a.store.EndpointURL) && !k.insideCluster(c.object, hostOf(a.store)):
			k.add(audit.Warning, "shared-archive", c.object, "Several overlays render the Cluster with the same archive.",
				"If both are deployed: "+strings.ToLower(consequence[:1])+consequence[1:], fix)
		}
	}
	for _, e := range c.Spec.ExternalClusters {
		if e.Name != c.Spec.Bootstrap.Recovery.Source || c.Metadata.Annotations["cnpg.io/skipEmptyWalArchiveCheck"] == "enabled" {
			continue
		}
		source := k.pluginArchive(c, e.Plugin)
		if store := e.BarmanObjectStore; store != nil {
			source = archive{store: store, serverName: cmp.Or(store.ServerName, e.Name)}
		}
		if a.sameAs(source) {
			k.add(audit.Warning, "restore-into-own-archive", c.object, "The Cluster bootstraps from the folder that is also its own archive.",
				`Recreating it from this manifest stops with "Expected empty archive".`, "When you restore, give the new Cluster's archive another serverName.")
		}
	}
}

func (k checker) snapshotClass(c cluster) {
	snapshot := c.Spec.Backup.VolumeSnapshot
	if snapshot == nil || !k.snapshotClasses.notInstalled && !k.can("VolumeSnapshotClasses", k.snapshotClasses.visibility) {
		return
	}
	for _, name := range slices.Compact([]string{snapshot.ClassName, cmp.Or(snapshot.WALClassName, snapshot.ClassName)}) {
		switch {
		case slices.ContainsFunc(k.snapshotClasses.items, func(o object) bool {
			return o.name() == name || name == "" && o.Metadata.Annotations["snapshot.storage.kubernetes.io/is-default-class"] == "true"
		}):
		case len(k.releases) > 0 || hasVariable(name):
			k.skip("VolumeSnapshotClass", c.object, "the input lacks it, but a Helm chart or a variable may supply it")
		default:
			k.add(audit.Risk, "snapshot-class-missing", c.object, "The VolumeSnapshotClass "+cmp.Or(name, "(default)")+" does not exist.", "Every snapshot backup fails.",
				"Create it, or name an existing one in spec.backup.volumeSnapshot.className.", "kubectl get volumesnapshotclasses")
		}
	}
}

func (k checker) backupState(c cluster, a archive, schedules []cron.Schedule) {
	last, _ := time.Parse(time.RFC3339, c.Status.LastSuccessfulBackup)
	last = timemath.Later(last, a.lastBackup)
	var lastFailure time.Time
	for _, b := range k.backups.near(c.object) {
		switch {
		case b.Spec.Cluster.Name != c.name() || !b.sameNamespace(c.object):
		case b.Status.Phase == "completed":
			last = timemath.Later(last, b.Status.StoppedAt)
		case b.Status.Phase == "failed" || b.Status.Phase == "walArchivingFailing":
			lastFailure = timemath.Later(lastFailure, b.Metadata.CreationTimestamp)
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
		due = append(due, timemath.Later(s.Next(s.Next(last)), last.Add(minStaleAge)))
	}
	if len(due) == 0 {
		return last.Add(unscheduledStaleAge)
	}
	return slices.MinFunc(due, time.Time.Compare)
}
