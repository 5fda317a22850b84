// Package kubeaudit checks the storage classes, the Postgres and SQLite databases
// and their backups in a Kubernetes cluster, live or from manifests.
package kubeaudit

import (
	"cmp"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
)

const (
	cloudNativePG = "CloudNativePG"
	// acceptKey is the annotation that lists the checks whose findings an object's owner accepts.
	acceptKey = "holdfast/accept"
)

type checker struct {
	*Inventory
	report *audit.Report
	now    time.Time
	topics *[]string // of what was not checked
}

// Check runs every check. now is used for the age of backups.
func Check(inv *Inventory, now time.Time) *audit.Report {
	k := checker{inv, audit.NewReport(), now, new([]string)}
	k.report.Databases, inv.byFolder = []audit.Database{}, nil
	for i, r := range inv.releases {
		inv.releases[i] = k.completed(r)
	}
	k.unreadInput()
	for _, s := range inv.sources() {
		s.why = cmp.Or(s.why, "the input has no "+s.kind)
	}
	for i := range inv.clusters.items {
		inv.clusters.items[i].Spec.Instances = max(inv.clusters.items[i].Spec.Instances, 1)
	}
	k.defaultClasses()
	k.hiddenDefault()
	k.claimsWithoutClass()
	for _, class := range inv.classes.items {
		if class.Provisioner == linstor {
			k.piraeus(class)
		}
	}
	for _, c := range inv.clusters.items {
		why := k.doubtOf(c.object)
		k.list(c.object, cloudNativePG, explainDoubt(why))
		if why == "" {
			k.cluster(c)
		}
	}
	k.otherDatabases()
	for _, s := range inv.schedules.items {
		if k.doubtOf(s.object) == "" {
			k.misspelt(s.object)
			k.scheduleSyntax(s)
			k.scheduleTarget(s)
		}
	}
	k.operator()
	k.conclude()
	return k.report
}

// unreadInput records the files and lists that may hold databases and were not read, the most urgent first.
func (k checker) unreadInput() {
	for _, invalid := range []bool{true, false} {
		for _, g := range k.gaps {
			if g.invalid != invalid {
				continue
			}
			k.note(g.topic, g.what, g.why)
			if g.database {
				k.report.List(audit.Database{Object: g.what, Type: "not read", Why: g.why})
			}
		}
	}
	for _, r := range k.releases {
		const why = "charts are not rendered, and can install a database that their values do not show; pipe the output of `helm template` to -f -"
		isDependency := r.Kind == chartKind && r.chart != ""
		if r.Kind != valuesKind && !isDependency && len(k.databasesOf(r)) == 0 {
			k.note("Helm charts", r.String(), why)
		}
	}
	if k.live && !k.clusters.notInstalled {
		k.can("CloudNativePG clusters", k.clusters.visibility)
	}
	for _, kind := range workloadKinds {
		if why := k.denied[kind]; why != "" {
			k.note("other workloads", kind+"s", why)
		}
	}
}

func explainDoubt(doubt string) string {
	if doubt == "" {
		return ""
	}
	return doubt + "; " + renderFirst
}

// cluster runs the checks whose fields are known.
func (k checker) cluster(c cluster) {
	k.misspelt(c.object)
	for _, check := range []struct {
		topic string
		run   func(cluster)
		reads []string
	}{
		{"Replication", k.replication, []string{"spec.instances", "spec.minSyncReplicas", "spec.maxSyncReplicas", "spec.postgresql.synchronous", "spec.replica."}},
		{"Parameters", k.parameters, nil},
		{"Placement", k.placement, []string{"spec.instances", "spec.enablePDB"}},
		{"Failover", k.failover, []string{"spec.instances", "spec.failoverDelay", "spec.probes"}},
		{"Backups", k.backup, []string{"spec.plugins", "spec.replica."}},
	} {
		if field := c.from.unknownField(check.reads...); field != "" {
			k.skip(check.topic, c.object, field+" is a variable without a value")
		} else {
			check.run(c)
		}
	}
}

// doubtOf says why an object may differ from the one that is applied, or returns "".
func (k checker) doubtOf(o object) string {
	twin := func(p object) bool {
		return p.Kind == o.Kind && p.name() == o.name() && p.sameNamespace(o) && p.key() != o.key() && o.from.root == o.from.file
	}
	if slices.ContainsFunc(k.patches, twin) || slices.ContainsFunc(k.clusters.near(o), func(c cluster) bool { return twin(c.object) && (c.from.fragment || o.from.fragment) }) {
		return "the input has a patch for it, but no kustomization.yaml that applies the patch"
	}
	return o.from.doubt
}

func (k checker) misspelt(o object) {
	for _, mistake := range o.from.misspelt {
		k.add(audit.Warning, "unknown-field", o, mistake, "Kubernetes refuses the object or drops the field.", "Correct the name.")
	}
}

// note records what was not checked, and its topic for the first line.
func (k checker) note(topic, what, why string) {
	k.report.Skip(what, why)
	k.addTopic(topic)
}

func (k checker) addTopic(topic string) {
	if first, _, _ := strings.Cut(topic, " "); first[1:] == strings.ToLower(first[1:]) && !slices.Contains([]string{"Helm", "Kustomize"}, first) {
		topic = strings.ToLower(topic[:1]) + topic[1:]
	}
	if !slices.Contains(*k.topics, topic) {
		*k.topics = append(*k.topics, topic)
	}
}

// skip records that one topic of an object was not checked.
func (k checker) skip(topic string, o object, why string) {
	k.report.SkipTopic(topic, o.String(), why)
	k.addTopic(topic)
}

// can reports whether a list was read. If not, it records what was not checked.
func (k checker) can(what string, v visibility) bool {
	if !v.known {
		k.note(what, what, v.why)
	}
	return v.known
}

// wouldSee reports whether an object that o refers to would be in the list if it existed.
// If not, it records what was not checked.
func (k checker) wouldSee(o object, what string, v visibility) bool {
	if g, ok := k.gapBeside(o); ok {
		k.note(what, what, "they may be in "+g.what)
		return false
	}
	return k.readDirectory || k.can(what, v)
}

// gapBeside returns a file in the object's directory that could not be read.
func (k checker) gapBeside(o object) (gap, bool) {
	for _, g := range k.gaps {
		if g.file != "" && filepath.Dir(g.file) == filepath.Dir(o.from.file) {
			return g, true
		}
	}
	return gap{}, false
}

// add records a finding. The objects that are rendered from one manifest share it.
func (k checker) add(severity audit.Severity, check string, o object, problem, consequence, fix string, commands ...string) {
	if hasVariable(o.String()) {
		commands = nil // they would name no object
	}
	k.record(o, audit.Finding{Check: check, Severity: severity, Problem: problem, Consequence: consequence, Fix: fix, Commands: commands, Cause: o.from.definition})
}

// addShared records a conflict between objects. All that have the same problem share the finding.
func (k checker) addShared(severity audit.Severity, check string, o object, problem, consequence, fix string) {
	k.record(o, audit.Finding{Check: check, Severity: severity, Problem: problem, Consequence: consequence, Fix: fix, Cause: problem})
}

func (k checker) record(o object, f audit.Finding) {
	if slices.Contains(strings.Fields(strings.ReplaceAll(o.Metadata.Annotations[acceptKey], ",", " ")), f.Check) {
		k.report.SkipTopic(f.Check, o.String(), "found, and accepted by the annotation "+acceptKey)
		k.addTopic("accepted findings")
		return
	}
	f.Object, f.Sources = o.String(), o.sources()
	k.report.Add(f)
}

// kubectl returns a command line for the object's namespace.
func kubectl(o object, args ...string) string {
	words := []string{"kubectl"}
	if o.Metadata.Namespace != "" {
		words = append(words, "-n", o.Metadata.Namespace)
	}
	return shellword.Join(append(words, args...)...)
}

const clusterResource = "clusters.postgresql.cnpg.io"

// patch returns the command that merges JSON fields into the cluster's spec.
func (c cluster) patch(fields string) string {
	return kubectl(c.object, "patch", clusterResource, c.name(), "--type=merge", "-p", `{"spec":{`+fields+`}}`)
}
