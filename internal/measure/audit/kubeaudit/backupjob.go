package kubeaudit

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
)

// backupJob is a workload or a Helm release that dumps a Postgres server.
type backupJob struct {
	object
	hosts []string // empty if the input does not show them
	local bool     // it runs in the server's own pod
	// targets has, for each host, the keys of the closest databases that answer to it.
	targets [][]string
}

var (
	dumps = regexp.MustCompile(`\b(pg_dump(all)?|pg_basebackup|pg_receivewal|pg_back|pgbackrest|barman(-cloud-backup)?|backup-push)\b`)
	// dumpWithoutRows matches a dump of the schema or the roles alone.
	dumpWithoutRows = regexp.MustCompile(`\bpg_dump(all)?( [^\n|;&]*)? (--(schema|globals|roles)-only|-[sg])\b`)
	// backupImage matches the images that back up Postgres by default.
	backupImage = regexp.MustCompile(`(postgres|pg|db|database|sql).*(backup|dump)|backup.*(postgres|pg)|pgback|wal-?g|barman`)
	dumpedHost  = regexp.MustCompile(`(?m)(?:\b(?:PG|POSTGRES(?:QL)?_|PG_|DB\d*_|DATABASE_)HOST(?:NAME)?=|\bpg_\w+(?: [^\n|;&>]*?)? ["']?(?:-h *|--host[= ]+|host=)|postgres(?:ql)?://(?:\S*@)?)["']?([^\s"':/;]+)`)
)

// backupJobs finds what may dump a database again and again.
func (k checker) backupJobs(all *list[database]) (jobs []backupJob) {
	for _, w := range k.workloads.items {
		if w.Spec.Suspend || w.replicas() == 0 || w.from.unlisted || w.isPart() {
			continue
		}
		if job, ok := k.backupJobOf(w); ok {
			job.resolveHosts(all)
			jobs = append(jobs, job)
		}
	}
	for _, r := range k.releases {
		if r.mayDump() {
			jobs = append(jobs, backupJob{object: r.object})
		}
	}
	return jobs
}

func (k checker) backupJobOf(w workload) (job backupJob, ok bool) {
	job = backupJob{object: w.object, local: w.Kind != "CronJob" && slices.ContainsFunc(w.pod().Spec.Containers, container.isPostgres)}
	containers := w.pod().Spec.Containers
	if w.Kind == "CronJob" { // elsewhere an init container runs once, as to clone a standby
		containers = w.containers()
	}
	for _, c := range containers {
		if job.local && c.isPostgres() {
			continue
		}
		env, script := k.environmentOf(w, c), dumpWithoutRows.ReplaceAllString(k.scriptOf(w, c), "")
		if !dumps.MatchString(script) && !backupImage.MatchString(c.imageName()) {
			continue
		}
		ok = true
		for _, m := range dumpedHost.FindAllStringSubmatch(env.expand(script)+"\n"+env.String(), -1) {
			job.hosts = append(job.hosts, m[1])
		}
	}
	if !ok && w.Kind == "CronJob" && strings.Contains(w.name(), "backup") { // its script can be in its image
		return job, true
	}
	if slices.ContainsFunc(job.hosts, func(host string) bool { return strings.ContainsAny(host, "${") }) {
		job.hosts = nil
	}
	return job, ok
}

type certainty int

const (
	never certainty = iota
	possibly
	certainly
)

// resolveHosts sets targets. Of several databases that fit, a host means the closest in the repository.
func (j *backupJob) resolveHosts(all *list[database]) {
	for _, host := range j.hosts {
		var candidates []database
		// NAME, NAME.NAMESPACE.svc and POD.NAME resolve as the cluster's DNS would for the job.
		labels := strings.Split(host, ".")
		for i, label := range labels[:min(2, len(labels))] {
			target := j.object
			if i+1 < len(labels) {
				target.Metadata.Namespace = labels[i+1]
			}
			for _, d := range all.near(target) {
				if slices.Contains(d.hosts, label) && d.sameNamespace(target) {
					candidates = append(candidates, d)
				}
			}
		}
		var keys []string
		for _, d := range closest(j.object, candidates, func(database) bool { return true }) {
			keys = append(keys, d.key())
		}
		j.targets = append(j.targets, keys)
	}
}

// covers says whether the job backs up d, which has this key.
func (j *backupJob) covers(d *database, key string) certainty {
	isSelf := j.name() == d.name() && j.key() == key
	switch {
	case isSelf && j.local:
		return certainly
	case j.local || isSelf:
		return never
	case len(j.hosts) == 0 && d.sameNamespace(j.object) && j.from.mayShareCluster(d.from):
		return possibly
	}
	for _, keys := range j.targets {
		if slices.Contains(keys, key) {
			return certainly
		}
		if len(keys) == 0 && !d.hostKnown && d.sameNamespace(j.object) {
			return possibly
		}
	}
	return never
}

// volumeBackup is a schedule of a tool that backs up volumes.
type volumeBackup struct {
	object
	Spec struct {
		Paused    bool
		SourcePVC string                                                    // VolSync
		Template  struct{ IncludedNamespaces, ExcludedNamespaces []string } // Velero
	}
}

func (b volumeBackup) mayCover(d database) bool {
	namespace, template := d.Metadata.Namespace, b.Spec.Template
	switch {
	case b.Spec.Paused || !b.from.mayShareCluster(d.from):
		return false
	case b.group() == "velero.io":
		included := func(pattern string) bool {
			return pattern == namespace || namespace == "" || strings.Contains(pattern, "*")
		}
		return !slices.Contains(template.ExcludedNamespaces, namespace) && (len(template.IncludedNamespaces) == 0 || slices.ContainsFunc(template.IncludedNamespaces, included))
	case b.group() == "longhorn.io" || b.group() == "config.kio.kasten.io":
		return true
	case b.Spec.SourcePVC != "" && d.pods != nil && !hasVariable(b.Spec.SourcePVC):
		mounted := slices.ContainsFunc(d.pods.pod().Spec.Volumes, func(v podVolume) bool { return v.PersistentVolumeClaim.ClaimName == b.Spec.SourcePVC })
		return b.sameNamespace(d.object) && (mounted || strings.HasSuffix(b.Spec.SourcePVC, "-"+d.name()+"-0"))
	}
	return b.sameNamespace(d.object)
}

var volumeBackupChart = regexp.MustCompile(`^(velero|k10|stash|kubestash)$`)

// hiddenBackup says why a backup of d could exist without being seen, or returns "".
func (k checker) hiddenBackup(d database) string {
	const volumes = " may back up its volume; test a restore"
	for _, b := range k.volumeBackups.items {
		if b.mayCover(d) && !d.volume.ephemeral {
			return b.String() + volumes
		}
	}
	for _, r := range k.releases {
		if volumeBackupChart.MatchString(r.chart) && r.from.mayShareCluster(d.from) && !d.volume.ephemeral {
			return r.String() + volumes
		}
	}
	if g, ok := k.gapBeside(d.object); ok {
		return "they may be in " + g.what
	}
	return cmp.Or(k.denied["CronJob"], k.denied["ConfigMap"], k.denied["Schedule"], k.denied["ReplicationSource"], k.denied["RecurringJob"], k.denied["Policy"])
}
