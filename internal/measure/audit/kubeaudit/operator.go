package kubeaudit

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
)

// shortToleration is the longest wait for an eviction, in seconds, that is not reported.
const shortToleration = 60

// failoverBugs matches the releases before the failover fixes of 1.28.3 and 1.29.1.
var failoverBugs = regexp.MustCompile(`cloudnative-pg:v?(1\.(?:(?:1\d|2[0-7])\.\d+|28\.[0-2]|29\.0))(?:$|[-@])`)

func (k checker) operator() {
	if len(k.clusters.items) > 0 && k.can("The CloudNativePG operator", k.operators.visibility) && len(k.operators.items) == 0 {
		k.note("The CloudNativePG operator", "The CloudNativePG operator", "no Deployment has the label "+appLabel+"="+operatorApp)
	}
	for _, d := range k.operators.items {
		for _, container := range d.Spec.Template.Spec.Containers {
			if m := failoverBugs.FindStringSubmatch(container.Image); m != nil {
				k.add(audit.Warning, "operator-version", d.object, "The operator is version "+m[1]+".",
					"Later releases fix a failover that does not start when a node is unreachable, and writes lost during one.", "Upgrade to 1.29.1 or later.")
			}
		}
		k.operatorPlacement(d)
	}
}

func (k checker) operatorPlacement(d deployment) {
	if d.from.unknownField("spec.replicas") != "" {
		k.skip("Placement", d.object, "spec.replicas is a variable without a value")
		return
	}
	replicas := 1
	if d.Spec.Replicas != nil {
		replicas = *d.Spec.Replicas
	}
	const fix = "Run two replicas on different nodes (with Helm: replicaCount=2 and a pod anti-affinity)."
	const spread = `{"spec":{"replicas":2,"strategy":{"type":"RollingUpdate","rollingUpdate":{"maxUnavailable":1}},"template":{"spec":{"affinity":{"podAntiAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":` +
		`[{"topologyKey":"kubernetes.io/hostname","labelSelector":{"matchLabels":{"` + appLabel + `":"` + operatorApp + `"}}}]}}}}}}`
	command := kubectl(d.object, "patch", "deployment", d.name(), "-p", spread)
	if replicas == 0 {
		k.add(audit.Warning, "operator-stopped", d.object, "The operator is scaled to zero.", "No cluster fails over, and no scheduled backup starts.", fix, command)
		return
	}
	var problem string
	spec := d.Spec.Template.Spec
	pods := slices.DeleteFunc(slices.Clone(k.operatorPods.items), func(p pod) bool { return !p.scheduled() || !p.sameNamespace(d.object) })
	switch {
	case len(pods) == 0 || !k.instances.known:
		if replicas == 1 {
			problem = "The operator has one replica, which can share a node with a primary."
		}
	case !slices.ContainsFunc(pods, func(p pod) bool { return p.Spec.NodeName != pods[0].Spec.NodeName }):
		spec = pods[0].Spec // has the tolerations that the API server added
		if primary := k.primaryOn(spec.NodeName); primary != "" {
			problem = fmt.Sprintf("The operator runs only on %s, as does the primary %s.", spec.NodeName, primary)
		}
	}
	seconds, evicted := spec.unreachableToleration()
	if problem == "" || evicted && seconds <= shortToleration {
		return
	}
	consequence := fmt.Sprintf("If that node fails, the failover waits %d s more, until Kubernetes moves the operator.", seconds)
	if !evicted {
		consequence = "If that node fails, there is no failover, because the operator's tolerations keep it there."
	}
	k.add(audit.Warning, "operator-beside-primary", d.object, problem, consequence, fix, command)
}

// primaryOn names a primary on the node that has a standby to fail over to.
func (k checker) primaryOn(node string) string {
	for _, c := range k.clusters.items {
		for _, p := range k.instances.near(c.object) {
			if c.Spec.Instances > 1 && p.partOf(c) && p.name() == c.Status.CurrentPrimary && p.Spec.NodeName == node {
				return p.name()
			}
		}
	}
	return ""
}

// unreachableToleration is how long a pod stays on a dead node.
func (s podSpec) unreachableToleration() (seconds int64, evicted bool) {
	for _, t := range s.Tolerations {
		if (t.Key == "" || t.Key == "node.kubernetes.io/unreachable") && (t.Effect == "" || t.Effect == "NoExecute") {
			if t.TolerationSeconds == nil {
				return 0, false
			}
			return *t.TolerationSeconds, true
		}
	}
	return 300, true
}
