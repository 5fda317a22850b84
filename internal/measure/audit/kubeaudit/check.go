// Package kubeaudit checks the storage classes, CloudNativePG clusters and
// backups of a Kubernetes cluster, live or from manifests.
package kubeaudit

import (
	"cmp"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
)

type checker struct {
	*Inventory
	report *audit.Report
	now    time.Time
}

// Check runs every check. now is used for the age of backups.
func Check(inv *Inventory, now time.Time) *audit.Report {
	k := checker{inv, audit.NewReport(), now}
	k.report.NotChecked = append(k.report.NotChecked, inv.partial...)
	for _, s := range inv.sources() {
		s.why = cmp.Or(s.why, "the input has no such "+s.kind)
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
		c.Spec.Instances = max(c.Spec.Instances, 1)
		k.replication(c)
		k.parameters(c)
		k.placement(c)
		k.failover(c)
		k.backup(c)
	}
	for _, s := range inv.schedules.items {
		k.scheduleSyntax(s)
	}
	k.operator()
	k.report.Summary = k.summary()
	return k.report
}

func (k checker) summary() string {
	risks := 0
	for _, f := range k.report.Findings {
		if f.Severity == audit.Risk {
			risks++
		}
	}
	warnings := count(len(k.report.Findings)-risks, "warning", "warnings")
	answer := "No findings."
	if risks > 0 {
		answer = fmt.Sprintf("Data is at risk: %s, %s.", count(risks, "risk", "risks"), warnings)
	} else if len(k.report.Findings) > 0 {
		answer = fmt.Sprintf("No risk to data found; %s.", warnings)
	}
	return fmt.Sprintf("%s Checked %s and %s.", answer,
		count(len(k.clusters.items), "CloudNativePG cluster", "CloudNativePG clusters"), count(len(k.classes.items), "StorageClass", "StorageClasses"))
}

func count(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprint(n, " ", many)
}

// can reports whether a list was read. If not, it records what was not checked.
func (k checker) can(what string, v visibility) bool {
	if !v.known {
		k.report.Skip(what, v.why)
	}
	return v.known
}

func (k checker) add(severity audit.Severity, check string, o object, problem, consequence, fix string, commands ...string) {
	k.report.Add(audit.Finding{Check: check, Severity: severity, Object: o.String(), Problem: problem, Consequence: consequence, Fix: fix, Commands: commands})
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
