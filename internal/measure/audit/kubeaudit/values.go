package kubeaudit

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

const renderChart = "a Helm chart makes this database; pipe the output of `helm template` to -f -"

var (
	databaseChart = regexp.MustCompile(`^(postgres(ql)?(-ha)?|holdfast|[\w-]*(cnpg|postgres(ql)?|pg)-(cluster|database|db)s?|patroni|spilo|timescaledb(-\w+)?|pgvector|postgis|rqlite)$`)
	// subchartKey matches the keys under which an application's chart configures a Postgres of its own.
	subchartKey = regexp.MustCompile(`^(\.[\w-]+)?\.(postgres(ql)?(-ha|ha)?|cnpg)$`)
	// bundlingChart matches common charts that install a Postgres unless their values say otherwise.
	bundlingChart = regexp.MustCompile(`^(airflow|concourse|dagster|gitea|gitlab|harbor|mastodon|netbox|prefect-server|sentry|superset)$`)
	valuesDump    = regexp.MustCompile(`pg_dump|pg_basebackup|postgres(ql)?-backup`)
)

// databasesOf returns the database that a release installs, as far as its chart's name and its values show.
func (k checker) databasesOf(r release) []database {
	d := database{runBy: "Postgres"}
	isBitnami := r.chart == "postgresql" && (strings.Contains(r.repo, "bitnami") || r.values["primary"] != nil)
	subchart, hasSubchart := r.subchart()
	switch {
	case r.chart == "holdfast":
		d = k.holdfastRelease(r)
	case isBitnami:
		d = k.bitnamiRelease(r, r.values)
	case r.chart == "cluster" && (strings.Contains(r.repo, "cloudnative-pg") || strings.Contains(r.repo, "cnpg")):
		d.runBy, d.unchecked = cloudNativePG, renderChart
	case databaseChart.MatchString(r.chart) || r.templatesHoldDatabase:
		d.runBy, d.unchecked = "Helm", renderChart
	case hasSubchart:
		r.incomplete = true // the parent chart has values of its own
		d = k.bitnamiRelease(r, subchart)
		d.runBy = "Postgres subchart"
	case bundlingChart.MatchString(r.chart) && !r.declinesPostgres():
		d.runBy, d.unchecked = "Postgres subchart", renderChart
	case anyValue(r.values, "", runsPostgres):
		d.unchecked = renderChart
	case anyValue(r.values, "", runsLitestream):
		d.runBy, d.unchecked = "SQLite with Litestream", renderChart
	case otherEngine.MatchString(r.chart):
		k.noteOtherEngine(r.object)
		return nil
	default:
		return nil
	}
	// Persistence that is turned off is certain. Anything else can be overridden.
	if r.incomplete && (!d.volume.ephemeral || r.Kind == chartKind) {
		d.unchecked = renderChart
	}
	annotations := d.Metadata.Annotations
	d.object, d.Metadata.Annotations = r.object, annotations
	return []database{d}
}

func (k checker) holdfastRelease(r release) database {
	replicas := 3
	if n, ok := r.values["replicas"].(float64); ok {
		replicas = int(n)
	}
	d := holdfastDatabase(r.values, replicas)
	d.volume = k.classVolume(r.object, text(r.values, "storage", "className"))
	name := cmp.Or(text(r.values, "fullnameOverride"), r.name)
	d.hosts = []string{name + "-rw", name + "-ro", name + "-proxy"}
	d.Metadata.Annotations = map[string]string{acceptKey: text(r.values, "podAnnotations", acceptKey)}
	return d
}

func (k checker) bitnamiRelease(r release, values tree) database {
	d := database{runBy: "Bitnami's chart", addBackup: addDump}
	persistence, ok := lookup(values, "primary", "persistence").(tree)
	if !ok {
		persistence, _ = values["persistence"].(tree) // before version 11 of the chart
	}
	existing, found := named(r.object, &k.claims, text(persistence, "existingClaim"))
	switch {
	case persistence["enabled"] == false && lookup(values, "primary", "extraVolumes") == nil:
		d.volume = ephemeralVolume("an emptyDir, because persistence.enabled is false")
	case found:
		d.volume = k.claimedVolume(r.object, existing)
	case persistence["enabled"] == false || text(persistence, "existingClaim") != "":
		d.volume = unknownVolume("its PersistentVolumeClaim is not in the input")
	default:
		d.volume = k.classVolume(r.object, cmp.Or(text(values, "global", "storageClass"), text(persistence, "storageClass"), text(values, "global", "defaultStorageClass")))
	}
	if text(values, "architecture") != "replication" && lookup(values, "replication", "enabled") != true {
		d.instances = 1
	}
	all := fmt.Sprint(values)
	d.archived = lookup(values, "backup", "enabled") == true || archives.MatchString(all) || dumps.MatchString(all)
	if r.incomplete {
		d.backupDoubt = "the input does not show all of its values"
	}
	d.hosts = []string{cmp.Or(text(values, "fullnameOverride"), r.name), r.name + "-postgresql", r.name + "-postgresql-primary"}
	return d
}

// subchart returns the values of a Postgres that an application's chart brings along.
func (r release) subchart() (values tree, ok bool) {
	for _, key := range []string{"postgresql", "postgres"} { // the usual place first, so that the result is stable
		if t, _ := r.values[key].(tree); isSubchart("."+key, t) {
			return t, true
		}
	}
	return nil, anyValue(r.values, "", isSubchart)
}

func (r release) declinesPostgres() bool {
	off := func(path ...string) bool { return lookup(r.values, path...) == false }
	return off("postgresql", "enabled") || off("postgresql", "install") || off("postgresql-ha", "enabled") || text(r.values, "database", "type") == "external"
}

// isSubchart tells the section that installs a server from one that says how to reach a server.
func isSubchart(path string, t tree) bool {
	has := func(keys ...string) bool {
		return slices.ContainsFunc(keys, func(key string) bool { return t[key] != nil })
	}
	if !subchartKey.MatchString(path) || t["enabled"] == false || t["install"] == false || t["deploy"] == false {
		return false
	}
	isTopLevel := strings.Count(path, ".") == 1
	switchedOn := t["enabled"] == true || t["install"] == true
	return has("primary", "persistence") || switchedOn && !has("host", "hostname", "address", "url") && (isTopLevel || strings.HasSuffix(path, ".postgresql") && has("auth"))
}

// containerIn reads values that describe a container, as those of app-template and similar charts do.
func containerIn(path string, t tree) (c container, ok bool) {
	_ = convert(tree{"command": t["command"], "args": t["args"]}, &c) // a command that is no list is no server's
	c.Image = cmp.Or(text(t, "image"), text(t, "image", "repository"))
	_, isString := t["command"].(string)
	return c, c.Image != "" && !isString && !notAServer.MatchString(path)
}

// notAServer matches the paths of values that describe a helper.
var notAServer = regexp.MustCompile(`(?i)init|job|wait|client|backup|dump|test|hook|migrat`)

func runsPostgres(path string, t tree) bool {
	c, ok := containerIn(path, t)
	return ok && c.isPostgres() || text(t, "apiVersion") == cnpgGroup+"/v1" && text(t, "kind") == "Cluster"
}

func runsLitestream(path string, t tree) bool {
	image := cmp.Or(text(t, "image"), text(t, "image", "repository"))
	return strings.Contains(image, "litestream") || strings.HasSuffix(path, ".litestream") && t["enabled"] == true
}

func (r release) mayDump() bool {
	return r.templatesDump || backupImage.MatchString(r.chart) || valuesDump.MatchString(fmt.Sprint(r.values))
}
