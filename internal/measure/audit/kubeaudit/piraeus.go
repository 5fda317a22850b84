package kubeaudit

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
)

// linstor is the provisioner of Piraeus and the prefix of its parameters.
const linstor = "linstor.csi.linbit.com"

// piraeusClass is a StorageClass's parameters as the driver reads them: the
// prefix is optional, case does not matter, and any other prefix is ignored.
type piraeusClass struct {
	values  map[string]string // by lower-case name
	ignored []string
}

func readPiraeus(s storageClass) piraeusClass {
	p := piraeusClass{values: map[string]string{}}
	for _, key := range slices.Sorted(maps.Keys(s.Parameters)) {
		prefix, name, prefixed := strings.Cut(key, "/")
		switch {
		case !prefixed || prefix == "DrbdOptions":
			p.values[strings.ToLower(key)] = s.Parameters[key]
		case prefix == linstor || prefix == "property."+linstor:
			p.values[strings.ToLower(name)] = s.Parameters[key]
		case prefix != "csi.storage.k8s.io":
			p.ignored = append(p.ignored, key)
		}
	}
	return p
}

func (p piraeusClass) usesDRBD() bool {
	return slices.Contains(strings.Fields(strings.ToLower(cmp.Or(p.values["layerlist"], "drbd"))), "drbd")
}

func (p piraeusClass) copies() int {
	if !p.usesDRBD() {
		return 1
	}
	if nodes := strings.Fields(p.values["nodelist"]); len(nodes) > 0 {
		return len(nodes)
	}
	n, _ := strconv.Atoi(cmp.Or(p.values["placementcount"], p.values["autoplace"]))
	return max(n, 1)
}

func (k checker) piraeus(s storageClass) {
	if hasVariable(slices.Collect(maps.Values(s.Parameters))...) {
		k.skip("Parameters", s.object, "one is a variable without a value")
		return
	}
	p := readPiraeus(s)
	recreate := func(setting string) string {
		return "Recreate the class with " + setting + ". Existing volumes keep their settings."
	}
	for _, key := range p.ignored {
		k.add(audit.Warning, "piraeus-ignored-parameter", s.object, fmt.Sprintf("The parameter %s has an unknown prefix.", key),
			"Piraeus ignores it without an error.", recreate("the prefix "+linstor+"/, or property."+linstor+"/ for DRBD options"))
	}
	if p.copies() < 2 {
		setting := linstor + `/placementCount: "2"`
		if !p.usesDRBD() {
			setting += " and " + linstor + `/layerList: "drbd storage"`
		}
		severity := audit.Risk
		if k.onlyReplicatedClustersUse(s) {
			severity = audit.Warning
		}
		k.add(severity, "piraeus-one-copy", s.object, "Volumes of this class have one copy (placementCount defaults to 1).",
			"A volume is lost with its node.", recreate(setting)+" Add their second copy with `linstor resource create`.")
	}
	if protocol := strings.ToUpper(cmp.Or(p.values["drbdoptions/net/protocol"], "C")); protocol != "C" {
		k.add(audit.Risk, "piraeus-async", s.object, "DRBD uses protocol "+protocol+".", "A flush returns before the second copy is on disk, so a failure can lose commits.",
			recreate("property."+linstor+"/DrbdOptions/Net/protocol: C"))
	}
	if remote, err := strconv.ParseBool(p.values["allowremotevolumeaccess"]); p.usesDRBD() && (remote || err != nil) {
		k.add(audit.Warning, "piraeus-remote-access", s.object, "Pods may run on a node that has no copy of their volume.",
			"Every read and write then crosses the network.", recreate(linstor+`/allowRemoteVolumeAccess: "false"`))
	}
	if s.VolumeBindingMode != "WaitForFirstConsumer" {
		k.add(audit.Warning, "piraeus-binding-mode", s.object, "Volumes are placed before their pod is scheduled.",
			"The copies can land on nodes where the pod cannot run.", recreate("volumeBindingMode: WaitForFirstConsumer"))
	}
	k.note("DRBD resyncs", "DRBD resyncs", "Kubernetes does not show them; run `holdfast check drbd` for a node before you drain it")
}

// onlyReplicatedClustersUse reports whether the class serves as a local disk
// for databases that keep their own copies, and for nothing else.
func (k checker) onlyReplicatedClustersUse(s storageClass) bool {
	used := false
	for _, c := range k.clusters.items {
		if class, _ := k.storageOf(c); class == s.name() {
			used = true
			if c.Spec.Instances < 2 {
				return false
			}
		}
	}
	return used && !slices.ContainsFunc(k.claims.items, func(c claim) bool { return c.Spec.class() == s.name() && c.Metadata.Labels[clusterLabel] == "" })
}
