package kubeaudit

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
)

const (
	quorumCommit = `"postgresql":{"synchronous":{"method":"any","number":1,"dataDurability":"preferred"}}`
	// maxFailoverDelay, in seconds, is longer than a node takes to reboot.
	maxFailoverDelay = 300

	aloneConsequence        = "If its node fails, there is no failover, and everything that is not in a backup is lost."
	volumesConsequence      = "The data is replicated twice over, and every commit waits for the slower storage."
	asynchronousConsequence = "A failover loses the commits that had not reached a standby."
)

// isReplica reports whether the cluster follows another one and takes no writes.
func (c cluster) isReplica() bool {
	r := c.Spec.Replica
	return r.Enabled || r.Primary != "" && r.Primary != cmp.Or(r.Self, c.name())
}

// isRunning is false for a manifest, which has no status, and for a hibernated cluster.
func (c cluster) isRunning() bool {
	return c.Status.CurrentPrimary != "" && c.Metadata.Annotations["cnpg.io/hibernation"] != "on"
}

func (c cluster) isSynchronous() bool {
	return c.Spec.PostgreSQL.Synchronous.Number > 0 || c.Spec.MaxSyncReplicas > 0
}

func (k checker) replication(c cluster) {
	class, where := k.storageOf(c)
	n, sync := c.Spec.Instances, c.Spec.PostgreSQL.Synchronous
	external := len(sync.StandbyNamesPre) + len(sync.StandbyNamesPost)
	refused := sync.Number >= n+external || c.Spec.MaxSyncReplicas >= n
	if refused {
		k.add(audit.Risk, "cluster-refused", c.object, "Commits are to wait for more standbys than there are.", "The operator refuses this Cluster, so none of its changes apply.",
			"Add instances.", c.patch(fmt.Sprintf(`"instances":%d`, max(sync.Number, c.Spec.MaxSyncReplicas)+2)))
	}
	switch {
	case refused:
		return
	case where == unknownMedium:
		k.skip("Storage", c.object, unknownClass(class))
	case k.aloneOnLocalDisk(c):
		k.add(audit.Risk, "single-instance-local", c.object, fmt.Sprintf("The only instance is on a local disk (%s).", class),
			aloneConsequence,
			"Run three instances with quorum commit.", c.patch(`"instances":3,"enablePDB":true,`+quorumCommit))
	case where == networkVolume && n >= 3:
		k.add(audit.Warning, "replicas-on-volumes", c.object, fmt.Sprintf("%d instances run on network volumes (%s).", n, class),
			volumesConsequence,
			"With synchronous replication on, set spec.storage.storageClass to a local class. Then replace the instances one at a time with `kubectl cnpg destroy`.")
	}
	if c.isReplica() || n == 1 {
		return
	}
	if !c.isSynchronous() {
		// A failover discards the old primary's last commits on any storage.
		k.add(audit.Risk, "no-synchronous-replication", c.object, "Replication is asynchronous.",
			asynchronousConsequence, "Make commits wait for one standby.", c.patch(quorumCommit))
	}
	required := c.Spec.MinSyncReplicas
	if sync.DataDurability != "preferred" && !hasVariable(sync.DataDurability) {
		required = max(required, sync.Number-external)
	}
	if required >= n-1 {
		k.add(audit.Warning, "no-spare-standby", c.object, "Commits must wait for every standby.", "Writes stop whenever one standby is down or restarts.",
			"Add an instance.", c.patch(fmt.Sprintf(`"instances":%d`, required+2)))
	}
	if ready := c.Status.ReadyInstances; c.isRunning() && ready < n {
		severity := audit.Warning
		if ready < 2 {
			severity = audit.Risk
		}
		k.add(severity, "instances-not-ready", c.object, fmt.Sprintf("%d of %d instances are ready.", ready, n), "New commits have fewer copies than configured.",
			"Find out why the others are not ready.", kubectl(c.object, "describe", "pods", "-l", clusterLabel+"="+c.name()))
	}
}

func (k checker) aloneOnLocalDisk(c cluster) bool {
	_, where := k.storageOf(c)
	return where == localDisk && c.Spec.Instances == 1 && !c.isReplica() && !c.isSynchronous()
}

func (k checker) parameters(c cluster) {
	parameters := c.Spec.PostgreSQL.Parameters
	for _, key := range slices.Sorted(maps.Keys(parameters)) {
		name, value := strings.ToLower(key), strings.ToLower(strings.TrimSpace(parameters[key]))
		check, consequence := "unsafe-parameter", ""
		switch {
		case hasVariable(value) && slices.Contains([]string{"fsync", "full_page_writes", "synchronous_commit"}, name):
			k.skip("Parameters", c.object, name+" is a variable without a value")
		case name == "full_page_writes" && k.onZFS(c): // it never writes half a page
		case consequenceOfOff(name, value) != "":
			consequence = consequenceOfOff(name, value)
		case name != "synchronous_commit":
		case c.Spec.Instances == 1 && c.from.unknownField("spec.instances") == "":
		case value == "local":
			consequence = "Commits do not wait for a standby, so a failover can lose them."
		case value == "remote_write":
			check, consequence = "remote-write", "The standby acknowledges before it flushes. Commits can be lost if both servers fail together."
		}
		if consequence != "" {
			k.add(audit.Risk, check, c.object, fmt.Sprintf("%s is %s.", name, value), consequence, "Set it to on.",
				c.patch(fmt.Sprintf(`"postgresql":{"parameters":{%q:"on"}}`, key)))
		}
	}
}

// consequenceOfOff says what is lost if a parameter for durability is off. Otherwise it returns "".
func consequenceOfOff(name, value string) string {
	switch {
	case !slices.Contains([]string{"off", "of", "false", "f", "no", "n", "0"}, value):
		return ""
	case name == "fsync" || name == "full_page_writes":
		return "A power failure can corrupt the database."
	case name == "synchronous_commit":
		return "A crash loses the last acknowledged commits."
	}
	return ""
}

func (k checker) placement(c cluster) {
	if c.Spec.Instances == 1 {
		if enabled(c.Spec.EnablePDB) {
			fix, commands := "Add instances, or turn the budget off and accept downtime during a drain.", []string{c.patch(`"enablePDB":false`)}
			if k.aloneOnLocalDisk(c) || c.isSynchronous() { // another fix adds instances, and they need the budget
				fix, commands = "Add instances.", nil
			}
			k.add(audit.Warning, "single-instance-pdb", c.object, "The only instance has a PodDisruptionBudget.", "Draining its node never finishes, which blocks node upgrades.", fix, commands...)
		}
		return
	}
	if !enabled(c.Spec.EnablePDB) {
		k.add(audit.Warning, "pdb-off", c.object, "enablePDB is false.", "Drains can evict the primary and its standbys at once.", "Turn it on.", c.patch(`"enablePDB":true`))
	}
	if !k.instances.known && !enabled(c.Spec.Affinity.EnablePodAntiAffinity) {
		k.add(audit.Warning, "anti-affinity-off", c.object, "enablePodAntiAffinity is false.", "The instances can share a node, and fail together.",
			"Turn it on.", c.patch(`"affinity":{"enablePodAntiAffinity":true}`))
	}
	if !k.can("Placement of instances", k.instances.visibility) {
		return
	}
	byNode := map[string][]string{}
	for _, p := range k.instances.near(c.object) {
		if p.partOf(c) && p.scheduled() {
			byNode[p.Spec.NodeName] = append(byNode[p.Spec.NodeName], p.name())
		}
	}
	for _, name := range slices.Sorted(maps.Keys(byNode)) {
		if pods := byNode[name]; len(pods) > 1 {
			k.add(audit.Risk, "instances-on-one-node", c.object, fmt.Sprintf("%s run on the same node, %s.", strings.Join(pods, " and "), name),
				"A commit can be acknowledged with both of its copies on that node.",
				"Require separate nodes. A local volume cannot move: replace the standby that then stays Pending with `kubectl cnpg destroy`.",
				c.patch(`"affinity":{"enablePodAntiAffinity":true,"podAntiAffinityType":"required","topologyKey":"kubernetes.io/hostname"}`))
		}
	}
}

func (k checker) failover(c cluster) {
	const fencedKey = "cnpg.io/fencedInstances"
	if c.Metadata.Annotations["cnpg.io/reconciliationLoop"] == "disabled" {
		k.add(audit.Warning, "reconciliation-off", c.object, "The annotation cnpg.io/reconciliationLoop is disabled.",
			"The operator neither fails over nor replaces an instance.", "Remove the annotation when the maintenance is over.")
	}
	var fenced []string
	if json.Unmarshal([]byte(c.Metadata.Annotations[fencedKey]), &fenced) == nil && len(fenced) > 0 {
		k.add(audit.Warning, "fenced-instances", c.object, "Instances are fenced: "+strings.Join(fenced, ", ")+".",
			"A fenced standby receives no WAL, and a fenced primary causes no failover.", "Lift the fence when the maintenance is over.",
			kubectl(c.object, "annotate", clusterResource, c.name(), fencedKey+"-"))
	}
	if c.Spec.Instances == 1 {
		return
	}
	if c.Spec.FailoverDelay > maxFailoverDelay {
		k.add(audit.Warning, "failover-delay", c.object, fmt.Sprintf("failoverDelay is %d, and its unit is seconds.", c.Spec.FailoverDelay),
			"Writes stay down that long after the primary fails.", "Remove the delay.", c.patch(`"failoverDelay":0`))
	}
	if !enabled(c.Spec.Probes.Liveness.IsolationCheck.Enabled) {
		k.add(audit.Risk, "isolation-check-off", c.object, "The primary's isolation check is off.",
			"A primary that is cut off keeps running after a failover, and what it accepts is discarded.", "Turn it on.",
			c.patch(`"probes":{"liveness":{"isolationCheck":{"enabled":true}}}`))
	}
}
