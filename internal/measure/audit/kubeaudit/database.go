package kubeaudit

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
)

// database is what is known of a database that CloudNativePG does not run,
// whether it comes from a workload, a Helm release or another operator.
type database struct {
	object
	runBy     string // for the list of databases
	unchecked string // why it cannot be checked, or ""

	volume       dataVolume
	instances    int // that hold the same data; 0 if the input does not show that
	asynchronous bool
	unreplicated bool              // each of its pods is a database of its own
	parameters   map[string]string // the settings for durability that the input shows

	archived    bool     // it has a backup of its own
	endpoint    string   // of that backup's bucket
	onVolume    bool     // that backup is on a volume of this Kubernetes cluster
	backupDoubt string   // why it may have one that the input does not show
	addBackup   string   // the fix if nothing backs it up
	hosts       []string // the names by which a backup job can reach it
	hostKnown   bool     // the input shows its Service, so it has no other name

	pods       *workload // nil for a release or an operator's database
	litestream *litestream
}

// databases finds all but CloudNativePG's.
func (k checker) databases() (found []database) {
	for _, w := range k.workloads.items {
		found = append(found, k.databasesIn(w)...)
	}
	for _, r := range k.releases {
		found = append(found, k.databasesOf(r)...)
	}
	for _, o := range k.operated.items {
		found = append(found, k.operatedDatabase(o))
	}
	return found
}

func (k checker) otherDatabases() {
	all := k.databases()
	jobs := k.backupJobs(&list[database]{items: all})
	for _, d := range all {
		d.unchecked = cmp.Or(explainDoubt(d.from.doubt), d.unchecked)
		switch {
		case d.unchecked != "":
		case d.litestream != nil:
			k.checkLitestream(d, all)
		default:
			k.checkStorage(d)
			k.checkParameters(d)
			judged := k.checkBackup(d, jobs)
			if !judged && d.volume.medium == unknownMedium {
				d.unchecked = "the input shows neither its storage nor its backups"
			}
		}
		k.list(d.object, d.runBy, d.unchecked)
	}
}

// list records a database, as checked unless there is a reason why it is not.
func (k checker) list(o object, runBy, why string) {
	k.report.List(audit.Database{Object: o.String(), Type: runBy, Sources: o.sources(), Checked: why == "", Why: why, File: o.from.file})
	if why != "" {
		k.report.Skip(o.String(), why)
	}
}

func (k checker) checkStorage(d database) {
	v := d.volume
	switch {
	case v.ephemeral:
		k.add(audit.Risk, "ephemeral-storage", d.object, "The data directory is on "+v.what+".",
			"The database is lost when its pod is replaced, as in an update or a drain.", "Dump the database, keep the data directory on a PersistentVolumeClaim, and restore the dump.")
	case v.medium == unknownMedium:
		k.skip("Storage", d.object, v.why)
	case v.medium == localDisk && d.instances == 1:
		k.add(audit.Risk, "single-instance-local", d.object, fmt.Sprintf("The only instance is on a local disk (%s).", v.what),
			aloneConsequence, "Move it to a network volume, or run three instances with quorum commit.")
	case v.medium == networkVolume && d.instances >= 3:
		k.add(audit.Warning, "replicas-on-volumes", d.object, fmt.Sprintf("%d instances run on network volumes (%s).", d.instances, v.what),
			volumesConsequence, "Use a local StorageClass, if the data fits the nodes' disks.")
	}
	switch {
	case d.instances == 0:
		k.skip("Replication", d.object, "the input does not show how many pods hold the data, or whether commits wait for them")
	case d.unreplicated:
		k.add(audit.Warning, "unreplicated-pods", d.object, fmt.Sprintf("Its %d pods are separate databases, because nothing sets up replication.", d.pods.replicas()),
			"Each row exists in one pod only, and a Service sends clients to any of them.", "Run one pod, or replicate with an operator or holdfast's chart.")
	case d.instances > 1 && d.asynchronous:
		k.add(audit.Risk, "no-synchronous-replication", d.object, "Replication is asynchronous.", asynchronousConsequence,
			"Set synchronous_mode: true in spec.patroni.dynamicConfiguration.")
	}
	if d.pods != nil && v.shared {
		k.checkWriters(d, "one data directory", "Postgres cannot see a server in another container, so they can corrupt the database.")
	}
}

func (k checker) checkParameters(d database) {
	for _, name := range slices.Sorted(maps.Keys(d.parameters)) {
		value := strings.ToLower(d.parameters[name])
		onZFS := name == "full_page_writes" && k.isZFS(d.object, d.volume.what)
		if consequence := consequenceOfOff(name, value); consequence != "" && !onZFS {
			k.add(audit.Risk, "unsafe-parameter", d.object, fmt.Sprintf("%s is %s.", name, value), consequence, "Set it to on.")
		}
	}
}

// checkWriters reports pods of one workload that write to the same target.
func (k checker) checkWriters(d database, target, consequence string) {
	const fix = "Run one pod, in a StatefulSet or in a Deployment with the strategy Recreate."
	switch w := d.pods; {
	case w.from.unknownField("spec.replicas") != "":
		k.skip("Writers", d.object, "spec.replicas is a variable without a value")
	case w.replicas() > 1 || w.Kind == "DaemonSet":
		k.add(audit.Risk, "several-writers", d.object, "Several pods write to "+target+".", consequence, fix)
	case k.autoscaled(*w):
		k.add(audit.Risk, "several-writers", d.object, "A HorizontalPodAutoscaler can start several pods that write to "+target+".", consequence, fix)
	case w.overlapsInRollout():
		k.add(audit.Warning, "rolling-update", d.object, "An update starts the new pod before it stops the old one, so both can write to "+target+".", consequence,
			"Use the strategy Recreate.", kubectl(d.object, "patch", "deployment", d.name(), "--type=merge", "-p", `{"spec":{"strategy":{"type":"Recreate","rollingUpdate":null}}}`))
	}
}

type autoscaler struct {
	object
	Spec struct {
		ScaleTargetRef struct{ Kind, Name string }
		MaxReplicas    int
	}
}

func (k checker) autoscaled(w workload) bool {
	return slices.ContainsFunc(k.autoscalers.near(w.object), func(a autoscaler) bool {
		target := a.Spec.ScaleTargetRef
		return a.Spec.MaxReplicas > 1 && target.Kind == w.Kind && w.answersTo(target.Name) && a.sameNamespace(w.object) && a.from.appliedWith(w.from)
	})
}

// checkBackup reports whether the input shows if d has a backup.
func (k checker) checkBackup(d database, jobs []backupJob) (judged bool) {
	const unseen = "only the backup tool can show whether it works"
	if d.archived {
		k.checkEndpoint(d.object, d.endpoint)
		if d.onVolume {
			k.add(audit.Risk, "backup-same-location", d.object, "Backups go to a volume of this Kubernetes cluster.", sameLocationConsequence, d.addBackup)
		}
		k.skip("Age and result of backups", d.object, unseen)
		return true
	}
	doubt := cmp.Or(d.backupDoubt, k.hiddenBackup(d))
	key := d.key()
	for i := range jobs {
		job := &jobs[i]
		switch job.covers(&d, key) {
		case certainly:
			k.skip("Age and result of backups", d.object, unseen)
			return true
		case possibly:
			doubt = "cannot tell which database " + job.String() + " backs up"
		}
	}
	if doubt != "" {
		k.skip("Backups", d.object, doubt)
		return false
	}
	k.add(audit.Risk, "no-backup", d.object, "No WAL archive, scheduled dump or volume backup was found for it.",
		"A dropped table, a deleted volume or the loss of the site cannot be undone.", d.addBackup)
	return true
}

// checkEndpoint reports a bucket that the Kubernetes cluster itself serves.
func (k checker) checkEndpoint(o object, endpoint string) {
	if host := hostOfEndpoint(endpoint); k.insideCluster(o, host) {
		k.add(audit.Risk, "backup-same-location", o, "Backups go to "+host+", inside this Kubernetes cluster.", sameLocationConsequence,
			"Use a bucket in another location.")
	}
}
