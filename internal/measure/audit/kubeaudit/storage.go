package kubeaudit

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
)

const (
	defaultKey   = "storageclass.kubernetes.io/is-default-class"
	betaClassKey = "volume.beta.kubernetes.io/storage-class"
)

// medium says where a volume's data is kept, from the least to the most durable.
type medium int

const (
	localDisk medium = iota // lost with its node
	unknownMedium
	networkVolume // replicated by the provider or within the cluster
)

var provisioners = map[medium][]string{
	localDisk: {"local-path", "kubernetes.io/no-provisioner", "hostpath", "host-path", "topolvm", "openebs.io/local", "local.csi.openebs.io", "zfs.csi.openebs.io",
		"directpv", "localdisk.csi.acstor.io", "rawfile.csi"},
	networkVolume: {"csi.hetzner.cloud", "ebs.csi.", "aws-ebs", "pd.csi.storage.gke.io", "gce-pd", "disk.csi.azure.com", "azure-disk", "dobs.csi.digitalocean.com",
		"cinder", "rbd.csi.ceph.com", "cephfs.csi.ceph.com", "linodebs.csi.linode.com", "csi.scaleway.com", "block.csi.vultr.com", "driver.longhorn.io", linstor,
		"blockvolume.csi.oraclecloud.com", "csi.exoscale.com", "storage.csi.upcloud.com", "csi.civo.com", "csi.vsphere.vmware.com", "csi.trident.netapp.io",
		"io.openebs.csi-mayastor", "nfs", "iscsi"},
}

// wellKnownClasses stand in for the classes that providers and common installers
// create, when the input lacks them. "standard" and "default" mean different things in different places.
var wellKnownClasses = map[medium]*regexp.Regexp{
	localDisk: regexp.MustCompile(`^(local-storage|local-nvme|local-ssd|(openebs-|local-|microk8s-|csi-)?hostpath(-sc)?|` +
		`(local-path|topolvm|lvms|directpv|openebs-(hostpath|device|lvm(pv)?|zfs(pv)?)|(lvm|zfs)-localpv)(-.*)?)$`),
	networkVolume: regexp.MustCompile(`^(hcloud-volumes|(ebs-)?(gp[23]|io[12])(-csi|-encrypted)?|ebs-sc|(standard|premium)-rwo|hyperdisk-\w+|managed-(csi|premium|csi-premium)(-v2)?|` +
		`do-block-storage.*|linode-block-storage.*|vultr-block-storage.*|scw-bssd.*|sbs-(default|5k|15k)|csi-cinder-.*|oci-bv|civo-volume|exoscale-sbs|upcloud-block-storage.*|` +
		`longhorn|(rook-)?ceph-block|ceph-rbd|csi-rbd-sc|ocs-storagecluster-ceph-rbd|nfs-(client|csi)|thin-csi)$`),
}

func (s storageClass) medium() medium {
	if hasVariable(s.Parameters["numberOfReplicas"]) || s.Provisioner == linstor && hasVariable(slices.Collect(maps.Values(s.Parameters))...) {
		return unknownMedium
	}
	if s.Provisioner == linstor && readPiraeus(s).copies() < 2 || s.Parameters["numberOfReplicas"] == "1" || s.Parameters["repl"] == "1" {
		return localDisk
	}
	for _, m := range []medium{localDisk, networkVolume} {
		if slices.ContainsFunc(provisioners[m], func(p string) bool { return strings.Contains(s.Provisioner, p) }) {
			return m
		}
	}
	return unknownMedium
}

// defaultAnnotations returns the annotations that make the class a default.
func (s storageClass) defaultAnnotations() []string {
	return slices.DeleteFunc([]string{defaultKey, "storageclass.beta.kubernetes.io/is-default-class"},
		func(key string) bool { return s.Metadata.Annotations[key] != "true" })
}

// defaults returns the default classes. Kubernetes uses the first: the newest.
func (k checker) defaults() []storageClass {
	found := slices.DeleteFunc(slices.Clone(k.classes.items), func(s storageClass) bool { return len(s.defaultAnnotations()) == 0 })
	slices.SortFunc(found, func(a, b storageClass) int {
		return cmp.Or(b.Metadata.CreationTimestamp.Compare(a.Metadata.CreationTimestamp), cmp.Compare(a.name(), b.name()))
	})
	return found
}

func (k checker) defaultClasses() {
	defaults := k.defaults()
	if !k.can("Default StorageClasses", k.classes.visibility) || len(defaults) < 2 {
		return
	}
	for _, s := range defaults {
		rivals := slices.DeleteFunc(slices.Clone(defaults), func(o storageClass) bool { return !s.from.appliedWith(o.from) })
		keep := slices.MaxFunc(rivals, func(a, b storageClass) int { return cmp.Compare(a.medium(), b.medium()) })
		if s.name() == keep.name() {
			continue
		}
		severity, consequence := audit.Warning, newestDefault
		if s.medium() == localDisk && keep.medium() != localDisk {
			severity, consequence = audit.Risk, consequence+endsUpLocal
		}
		fix := "Keep one default."
		var commands []string
		if s.name() == k3sClass {
			fix += k3sRestore
			commands = append(commands, k3sSkip)
		}
		for _, key := range s.defaultAnnotations() {
			commands = append(commands, kubectl(s.object, "annotate", "storageclass", s.name(), key+"=false", "--overwrite"))
		}
		k.add(severity, "two-default-classes", s.object, fmt.Sprintf("Both %s and %s are default StorageClasses.", s.name(), keep.name()), consequence, fix, commands...)
	}
}

func (k checker) claimsWithoutClass() {
	report := func(o object, field, current string) {
		fix := "Set " + field + " in the manifest"
		if current != "" {
			fix += " to " + current + ", the class that it gets now"
		}
		k.add(audit.Warning, "claim-without-class", o, "No StorageClass is named in "+field+".",
			"New volumes get whichever class is the default at that moment.", fix+". Existing volumes keep their class.")
	}
	if k.live {
		k.can("Claims without a class", k.claims.visibility)
	}
	for _, c := range k.claims.items {
		if c.Metadata.Labels[clusterLabel] == "" && !c.namesClass() {
			report(c.object, "spec.storageClassName", cmp.Or(c.Spec.class(), k.defaultClass(c.object)))
		}
	}
	for _, s := range k.workloads.items {
		for i, c := range s.Spec.VolumeClaimTemplates {
			if !c.namesClass() {
				report(s.object, fmt.Sprintf("spec.volumeClaimTemplates[%d].spec.storageClassName", i), k.defaultClass(s.object))
			}
		}
	}
	for _, c := range k.clusters.items {
		if k.doubtOf(c.object) != "" {
			continue
		}
		current, _ := k.storageOf(c)
		if !c.Spec.Storage.namesClass() {
			report(c.object, "spec.storage.storageClass", current)
		}
		if wal := c.Spec.WALStorage; wal != nil && !wal.namesClass() {
			report(c.object, "spec.walStorage.storageClass", k.defaultClass(c.object))
		}
	}
}

// namesClass looks at the manifest that was applied, if kubectl recorded it:
// the API server writes the default class into the stored claim.
func (c claim) namesClass() bool {
	var applied claim
	if json.Unmarshal([]byte(c.Metadata.Annotations["kubectl.kubernetes.io/last-applied-configuration"]), &applied) == nil {
		c = applied
	}
	return c.Spec.StorageClassName != nil || c.Metadata.Annotations[betaClassKey] != ""
}

func (s clusterStorage) namesClass() bool {
	return s.StorageClass != "" || s.PVCTemplate.StorageClassName != nil
}

func (s clusterStorage) class() string { return cmp.Or(s.StorageClass, s.PVCTemplate.class()) }

func (c cluster) volumes() []clusterStorage {
	volumes := []clusterStorage{c.Spec.Storage}
	if c.Spec.WALStorage != nil {
		volumes = append(volumes, *c.Spec.WALStorage)
	}
	for _, t := range c.Spec.Tablespaces {
		volumes = append(volumes, t.Storage)
	}
	return volumes
}

func (s claimSpec) class() string {
	if s.StorageClassName == nil {
		return ""
	}
	return *s.StorageClassName
}

func (k checker) defaultClass(o object) string {
	if defaults := slices.DeleteFunc(k.defaults(), func(s storageClass) bool { return !o.from.appliedWith(s.from) }); len(defaults) > 0 {
		return defaults[0].name()
	}
	return ""
}

// storageOf returns the least durable class that the cluster uses. Its claims
// count before its spec, because a claim never changes its class.
func (k checker) storageOf(c cluster) (string, medium) {
	var names []string
	for _, pvc := range k.claims.near(c.object) {
		if pvc.partOf(c) {
			names = append(names, pvc.Spec.class())
		}
	}
	if len(names) == 0 {
		for _, s := range c.volumes() {
			if s.namesClass() {
				names = append(names, s.class())
			} else {
				names = append(names, k.defaultClass(c.object))
			}
		}
	}
	name := slices.MinFunc(names, func(a, b string) int { return cmp.Compare(k.mediumOf(c.object, a), k.mediumOf(c.object, b)) })
	return name, k.mediumOf(c.object, name)
}

// classOf returns the class of a name that is closest to an object.
func (k checker) classOf(o object, name string) (storageClass, bool) {
	if found := closest(o, k.classes.items, func(s storageClass) bool { return s.name() == name }); len(found) > 0 {
		return found[0], true
	}
	return storageClass{}, false
}

func (k checker) mediumOf(o object, name string) medium {
	if class, ok := k.classOf(o, name); ok && class.Provisioner != "" { // one without is a patch
		return class.medium()
	}
	for m, names := range wellKnownClasses {
		if names.MatchString(name) {
			return m
		}
	}
	return unknownMedium
}

func (k checker) onZFS(c cluster) bool {
	name, _ := k.storageOf(c)
	return k.isZFS(c.object, name)
}

func (k checker) isZFS(o object, className string) bool {
	class, _ := k.classOf(o, className)
	return class.Provisioner == "zfs.csi.openebs.io" && class.Parameters["fstype"] == "zfs"
}
