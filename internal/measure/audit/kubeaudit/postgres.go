package kubeaudit

import (
	"cmp"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// serverImages are the names of the images that run a Postgres server by default.
const serverImages = `postgres(ql)?(-?\d+(-c\d+s|-el\d+|-centos\d+)?|-repmgr|-ha)?|postgis|pgvector|pgvecto-rs|vchord-(postgres|suite)|timescaledb(-ha)?|` +
	`spilo(-\w+)*|patroni(-\w+)*|citus|paradedb|pgautoupgrade|crunchy-postgres(-gis)?|percona-distribution-postgresql`

var (
	serverImage = regexp.MustCompile(`^(` + serverImages + `)$`)
	// toolImage matches the images that work on a server's files without being one.
	toolImage = regexp.MustCompile(`exporter|backup|backrest|barman|wal-?g|restic|bouncer|pgpool|operator|admin|init|client|busybox|alpine`)
	// otherEngine matches the images and charts of the databases that are out of scope.
	otherEngine = regexp.MustCompile(`^(mysql(-server)?|mariadb(-galera)?|percona-server|mongo(db)?|cockroach(db)?|clickhouse(-server)?|cassandra)$`)

	startsServer = regexp.MustCompile(`(?m)(^\s*|[;&]\s*|exec |gosu \w+ |sh -\w*c |bin/)(postgres|postmaster|patroni)(\s+[-/]|\s*$)|entrypoint\.sh|pg_ctl .*start|run-postgresql`)
	runsClient   = regexp.MustCompile(`\b(psql|pg_dump(all)?|pg_restore|pg_basebackup|pg_receivewal|pg_isready|pgbench|sleep|tail|crond?|wal-g|pgbackrest)\b|^(/bin/)?(ba)?sh$`)
	dataMount    = regexp.MustCompile(`^/(var/lib/(postgresql|pgsql)|bitnami/postgresql|home/postgres|pgdata)(/(data|pgdata|\d+)(/.*)?)?/?$`)
	dataArgument = regexp.MustCompile(`(?:postgres(?: \S+)*? -D ?|^-D ?|data_directory ?= ?'?)(/[^\s'";]+)`)
	// officialImage matches Docker's postgres image and those that are built on it, with the major version.
	officialImage     = regexp.MustCompile(`(?:^(?:docker\.io/)?postgres:|library/postgres:|postgis/postgis:|pgvector/pgvector:(?:[\d.]+-)?pg)(\d+)`)
	bitnamiImage      = regexp.MustCompile(`bitnami(legacy)?/postgresql(:|@|$)`)
	durabilitySetting = regexp.MustCompile(`\b(fsync|full_page_writes|synchronous_commit) *= *['"]?(\w+)`)

	// archives matches the settings with which a server sends its WAL elsewhere.
	archives = regexp.MustCompile(`(?m)archive_(command|library)\W+(wal-[ge]|envdir|pgbackrest|barman|aws|rclone|rsync|gzip|test|cp|\w[\w/.-]* .*%p)|` +
		`^(WAL[GE]_\w+_PREFIX|WAL_\w+_BUCKET|PGBACKREST_REPO\w+)=.`)
)

const addDump = "Add a CronJob that sends pg_dump to a bucket in another location, or archive WAL with pgBackRest or WAL-G. If the backup is defined elsewhere, add that place with -f."

// isPostgres tells a server from a client or a tool, which can have the same image.
func (c container) isPostgres() bool {
	name, line := c.imageName(), c.commandLine()
	hasData := slices.ContainsFunc(c.VolumeMounts, func(m mount) bool { return dataMount.MatchString(m.MountPath) })
	listens := slices.ContainsFunc(c.Ports, func(p struct{ ContainerPort int }) bool { return p.ContainerPort == 5432 })
	defaultCommand := len(c.Command) == 0 && (line == "" || strings.HasPrefix(line, "-"))
	switch {
	case !serverImage.MatchString(name):
		return hasData && !toolImage.MatchString(name) && (listens || defaultCommand || startsServer.MatchString(line))
	case defaultCommand || startsServer.MatchString(line):
		return true
	}
	return (hasData || listens) && !runsClient.MatchString(line)
}

func (c container) isHoldfastNode() bool {
	return strings.Contains(c.commandLine(), "holdfast node pod")
}

// databasesIn returns the databases that a workload runs.
func (k checker) databasesIn(w workload) (found []database) {
	owner, isOwned := w.owner()
	if w.isPart() || w.Kind == "CronJob" {
		return nil
	}
	containers := w.pod().Spec.Containers
	if i := slices.IndexFunc(containers, container.isHoldfastNode); i >= 0 {
		found = append(found, k.holdfastWorkload(w, containers[i]))
	} else if i := slices.IndexFunc(containers, container.isPostgres); i >= 0 {
		found = append(found, k.postgresWorkload(w, containers[i]))
	}
	if d, ok := k.sqliteWorkload(w); ok {
		found = append(found, d)
	}
	if slices.ContainsFunc(containers, func(c container) bool { return otherEngine.MatchString(c.imageName()) && len(c.Command) == 0 }) {
		k.noteOtherEngine(w.object)
	}
	for i := range found {
		d := &found[i]
		d.object, d.pods = w.object, &w
		d.Metadata.Annotations = map[string]string{acceptKey: w.Metadata.Annotations[acceptKey] + "," + w.pod().Metadata.Annotations[acceptKey]}
		switch {
		case isOwned && slices.ContainsFunc(k.operated.items, func(o operated) bool { return o.String() == owner.String() }):
			return nil
		case isOwned && otherOperators[owner.group()+"/"+owner.Kind] != "":
			*d = database{object: owner, runBy: otherOperators[owner.group()+"/"+owner.Kind], unchecked: operatorNotChecked}
		case isOwned:
			d.unchecked = "an operator manages it, and may back it up"
		case w.replicas() == 0:
			d.unchecked = "it is scaled to zero"
		}
	}
	return found
}

func (k checker) noteOtherEngine(o object) {
	k.note("other database engines", o.String(), "only Postgres and SQLite are checked")
}

func (k checker) postgresWorkload(w workload, c container) database {
	env := k.environmentOf(w, c)
	d := database{runBy: "Postgres", volume: k.dataDirectory(w, c, env), addBackup: addDump}
	// Bitnami's chart runs the standbys in a second StatefulSet.
	role := cmp.Or(env.values["POSTGRES_REPLICATION_MODE"], env.values["POSTGRESQL_REPLICATION_MODE"])
	if role == "slave" {
		d.unchecked = "it is a standby"
	}
	script := k.scriptOf(w, c)
	if role == "" && w.from.unknownField("spec.replicas") == "" {
		// Replication needs a script, a sidecar or an init container that clones the primary.
		_, official := officialMajor(c.Image)
		d.unreplicated = w.replicas() > 1 && !d.volume.shared && official && len(w.containers()) == 1 && strings.TrimSpace(script) == ""
		if w.replicas() == 1 || d.unreplicated {
			d.instances = 1
		}
	}
	d.parameters = map[string]string{}
	for _, m := range durabilitySetting.FindAllStringSubmatch(k.scriptOf(w, container{VolumeMounts: c.VolumeMounts})+"\n"+c.commandLine(), -1) {
		d.parameters[m[1]] = m[2] // the command line comes last, and overrides the files
	}
	d.archived = archives.MatchString(script + "\n" + env.String())
	d.hosts = []string{w.name()}
	for _, s := range k.services.near(w.object) {
		if s.selects(w) {
			d.hosts, d.hostKnown = slices.Concat(d.hosts, s.from.formerNames, []string{s.name()}), true
		}
	}
	return d
}

func (s service) selects(w workload) bool {
	for key, value := range s.Spec.Selector {
		if w.pod().Metadata.Labels[key] != value {
			return false
		}
	}
	return len(s.Spec.Selector) > 0 && s.sameNamespace(w.object)
}

// dataDirectory returns the storage of PGDATA.
func (k checker) dataDirectory(w workload, c container, env environment) dataVolume {
	dir := cmp.Or(env.values["PGDATA"], env.values["POSTGRESQL_DATA_DIR"])
	if m := dataArgument.FindStringSubmatch(c.commandLine()); m != nil {
		dir = m[1]
	}
	if dir == "" && !env.incomplete {
		dir = defaultDataDirectory(c.Image, env)
	}
	if strings.HasPrefix(dir, "/") && !hasVariable(dir) {
		if m, ok := c.mountOf(dir); ok && hiddenByImageVolume(c.Image, dir, m) {
			return ephemeralVolume("a temporary volume that the image declares at " + officialData + ", and not on the one mounted at " + m.MountPath)
		}
		v := k.volumeAt(w, c, dir)
		if v == noVolume {
			v.what += ", because no volume is mounted at " + dir
		}
		return v
	}
	// The innermost of the usual places holds the data.
	var data mount
	for _, m := range c.VolumeMounts {
		if dataMount.MatchString(m.MountPath) && len(m.MountPath) > len(data.MountPath) {
			data = m
		}
	}
	switch {
	case data.Name != "" && !k.mountedVolume(w, data).ephemeral:
		return k.mountedVolume(w, data)
	case !k.onlyEphemeralMounts(w, c):
		return unknownVolume("cannot tell which of its volumes holds PGDATA")
	case data.Name != "":
		return k.mountedVolume(w, data)
	}
	return noVolume
}

const officialData = "/var/lib/postgresql/data" // until PostgreSQL 17

// officialMajor returns the version of an image that officialImage matches.
func officialMajor(image string) (major int, ok bool) {
	m := officialImage.FindStringSubmatch(image)
	if m == nil {
		return 0, false
	}
	major, err := strconv.Atoi(m[1])
	return major, err == nil
}

// defaultDataDirectory returns an image's PGDATA, or "" for an unknown image or an open version.
func defaultDataDirectory(image string, env environment) string {
	major, official := officialMajor(image)
	switch {
	case bitnamiImage.MatchString(image):
		return cmp.Or(env.values["POSTGRESQL_VOLUME_DIR"], "/bitnami/postgresql") + "/data"
	case !official:
		return ""
	case major >= 18:
		return "/var/lib/postgresql/" + strconv.Itoa(major) + "/docker"
	}
	return officialData
}

// hiddenByImageVolume reports whether the image's VOLUME lies between the mount and the data directory.
// The container runtime then mounts a temporary volume over that part.
func hiddenByImageVolume(image, dir string, m mount) bool {
	major, official := officialMajor(image)
	return official && major < 18 && strings.HasPrefix(path.Clean(dir)+"/", officialData+"/") && len(path.Clean(m.MountPath)) < len(officialData)
}

// holdfastWorkload reads the StatefulSet of holdfast's chart, whose configuration is an annotation.
func (k checker) holdfastWorkload(w workload, c container) database {
	config := parseMapping(w.pod().Metadata.Annotations["holdfast/config"])
	d := holdfastDatabase(config, w.replicas())
	d.volume = k.volumeAt(w, c, cmp.Or(text(config, "postgres", "data"), "/var/lib/holdfast/data"))
	d.hosts = []string{w.name() + "-rw", w.name() + "-ro", w.name() + "-proxy"}
	return d
}

// holdfastDatabase reads the keys that the chart's values share with node.yaml.
func holdfastDatabase(config tree, replicas int) database {
	url := text(config, "archive", "url")
	return database{runBy: "holdfast", instances: replicas, hostKnown: true, archived: url != "" && url != "none", endpoint: text(config, "archive", "endpoint"),
		addBackup: "Set archive.url in the chart's values to a bucket in another location."}
}
