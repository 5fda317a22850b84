// Package kubeaudit checks the storage classes, CloudNativePG clusters and
// backups of a Kubernetes cluster, live or from manifests.
package kubeaudit

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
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
	for _, invalid := range []bool{true, false} { // the most urgent first
		for _, g := range inv.gaps {
			if g.invalid == invalid {
				k.note(g.topic, g.what, g.why)
			}
		}
	}
	for _, s := range inv.sources() {
		s.why = cmp.Or(s.why, "the input has no such "+s.kind)
	}
	checked := 0
	for i := range inv.clusters.items {
		inv.clusters.items[i].Spec.Instances = max(inv.clusters.items[i].Spec.Instances, 1)
	}
	k.defaultClasses()
	k.claimsWithoutClass()
	for _, class := range inv.classes.items {
		if class.Provisioner == linstor {
			k.piraeus(class)
		}
	}
	k.can("CloudNativePG clusters", inv.clusters.visibility)
	for _, c := range inv.clusters.items {
		if why := k.doubtOf(c.object); why != "" {
			k.note("unrendered Clusters", c.String()+" in "+c.from.String(), why+"; "+renderFirst)
			continue
		}
		checked++
		k.cluster(c)
	}
	for _, s := range inv.schedules.items {
		if k.doubtOf(s.object) == "" {
			k.misspelt(s.object)
			k.scheduleSyntax(s)
			k.scheduleTarget(s)
		}
	}
	k.operator()
	k.conclude(checked)
	return k.report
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
	if slices.ContainsFunc(k.patches, twin) || slices.ContainsFunc(k.clusters.items, func(c cluster) bool { return twin(c.object) && (c.from.fragment || o.from.fragment) }) {
		return "the input has a patch for it, but no kustomization.yaml that applies the patch"
	}
	return o.from.doubt
}

func (k checker) misspelt(o object) {
	for _, mistake := range o.from.misspelt {
		k.add(audit.Warning, "unknown-field", o, mistake, "Kubernetes refuses the object or drops the field.", "Correct the name.")
	}
}

// conclude writes the first line. It begins with "No findings" only if everything was checked.
func (k checker) conclude(checked int) {
	r := k.report
	risks := 0
	for _, f := range r.Findings {
		if f.Severity == audit.Risk {
			risks++
		}
	}
	warnings := count(len(r.Findings)-risks, "warning", "warnings")
	scope := fmt.Sprintf("%s and %s", count(checked, "CloudNativePG cluster", "CloudNativePG clusters"), count(len(k.classes.items), "StorageClass", "StorageClasses"))
	omitted := ""
	if topics, most := *k.topics, 6; len(topics) > most {
		omitted = fmt.Sprintf("Not checked: %s and %d more.", strings.Join(topics[:most], ", "), len(topics)-most)
	} else if len(topics) > 0 {
		omitted = "Not checked: " + strings.Join(topics, ", ") + "."
	}
	emptyNamespace := k.Namespace != "" && len(k.clusters.items)+len(k.claims.items)+len(k.statefulSets.items) == 0
	r.Undecided = slices.ContainsFunc(k.gaps, func(g gap) bool { return g.invalid }) ||
		checked == 0 && (emptyNamespace || len(k.gaps)+len(k.clusters.items) > 0 || k.live && !k.clusters.known && !k.clusters.notInstalled)
	var parts []string
	switch {
	case risks > 0:
		parts = []string{fmt.Sprintf("Data is at risk: %s, %s.", count(risks, "risk", "risks"), warnings), omitted, "Checked " + scope + "."}
	case checked == 0:
		parts = []string{"No database was checked: " + k.whyNoCluster() + ".", omitted, "Checked " + scope + ": " + warnings + "."}
	case omitted != "":
		parts = []string{omitted, fmt.Sprintf("The other checks of %s found no risk and %s.", scope, warnings)}
	case len(r.Findings) > 0:
		parts = []string{"No risk to data found; " + warnings + ".", "Checked " + scope + "."}
	default:
		parts = []string{"No findings.", "Checked " + scope + "."}
	}
	r.Summary = strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), " ")
}

func (k checker) whyNoCluster() string {
	switch {
	case k.live && !k.clusters.known:
		return k.clusters.why
	case k.Namespace != "" && len(k.clusters.items) == 0:
		why := fmt.Sprintf("the namespace %q has no CloudNativePG Cluster", k.Namespace)
		if len(k.elsewhere) > 0 {
			why += " (the input has " + strings.Join(k.elsewhere[:min(len(k.elsewhere), 5)], ", ") + ")"
		}
		return why
	case len(k.gaps)+len(k.clusters.items) > 0:
		return "no CloudNativePG Cluster could be read"
	}
	return "there is no CloudNativePG Cluster"
}

func count(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprint(n, " ", many)
}

// note records what was not checked, and its topic for the first line.
func (k checker) note(topic, what, why string) {
	k.report.Skip(what, why)
	if first, _, _ := strings.Cut(topic, " "); first[1:] == strings.ToLower(first[1:]) && !slices.Contains([]string{"Helm", "Kustomize"}, first) {
		topic = strings.ToLower(topic[:1]) + topic[1:]
	}
	if !slices.Contains(*k.topics, topic) {
		*k.topics = append(*k.topics, topic)
	}
}

// skip records that one topic of an object was not checked.
func (k checker) skip(topic string, o object, why string) {
	k.note(topic, topic+" of "+o.String(), why)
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
	for _, g := range k.gaps {
		if g.file != "" && filepath.Dir(g.file) == filepath.Dir(o.from.file) {
			k.note(what, what, "they may be in "+g.what)
			return false
		}
	}
	return k.readDirectory || k.can(what, v)
}

func (k checker) add(severity audit.Severity, check string, o object, problem, consequence, fix string, commands ...string) {
	if hasVariable(o.String()) {
		commands = nil // they would name no object
	}
	var sources []string
	if o.from.file != "" {
		sources = []string{o.from.String()}
	}
	k.report.Add(audit.Finding{Check: check, Severity: severity, Object: o.String(), Sources: sources,
		Problem: problem, Consequence: consequence, Fix: fix, Commands: commands})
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
