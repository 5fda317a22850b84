package kubeaudit

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
)

// medium says where a volume's data is kept, from the least to the most durable.
type medium int

const (
	localDisk medium = iota // lost with its node
	unknownMedium
	networkVolume // replicated by the provider or within the cluster
)

var provisioners = map[medium][]string{
	localDisk: {"local-path", "kubernetes.io/no-provisioner", "hostpath", "topolvm", "openebs.io/local", "local.csi.openebs.io", "zfs.csi.openebs.io", "directpv"},
	networkVolume: {"csi.hetzner.cloud", "ebs.csi.", "aws-ebs", "pd.csi.storage.gke.io", "gce-pd", "disk.csi.azure.com", "dobs.csi.digitalocean.com",
		"cinder", "rbd.csi.ceph.com", "linodebs.csi.linode.com", "csi.scaleway.com", "block.csi.vultr.com", "driver.longhorn.io", linstor},
}

// wellKnownClasses stand in for the classes of k3s and Hetzner Cloud when the input lacks them.
var wellKnownClasses = map[string]medium{"local-path": localDisk, "hcloud-volumes": networkVolume}

func (s storageClass) medium() medium {
	if s.Provisioner == linstor && readPiraeus(s).copies() < 2 || s.Parameters["numberOfReplicas"] == "1" {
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
	return slices.DeleteFunc([]string{"storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"},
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
	if !k.can("StorageClasses", k.classes.visibility) || len(defaults) < 2 {
		return
	}
	keep := slices.MaxFunc(defaults, func(a, b storageClass) int { return cmp.Compare(a.medium(), b.medium()) })
	for _, s := range defaults {
		if s.name() == keep.name() {
			continue
		}
		severity, consequence := audit.Warning, "A claim that names no class gets the newest default and keeps it."
		if s.medium() == localDisk && keep.medium() != localDisk {
			severity, consequence = audit.Risk, consequence+" Data meant for a volume can end up on one node's disk."
		}
		fix := "Keep one default."
		var commands []string
		if s.name() == "local-path" {
			fix += " k3s restores the annotation at each start, so first create the .skip file on every k3s server."
			commands = append(commands, "sudo touch /var/lib/rancher/k3s/server/manifests/local-storage.yaml.skip")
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
		k.can("Claim templates without a class", k.statefulSets.visibility)
	}
	for _, c := range k.claims.items {
		if c.Metadata.Labels[clusterLabel] == "" && !c.namesClass() {
			report(c.object, "spec.storageClassName", cmp.Or(c.Spec.class(), k.defaultClass()))
		}
	}
	for _, s := range k.statefulSets.items {
		for i, c := range s.Spec.VolumeClaimTemplates {
			if !c.namesClass() {
				report(s.object, fmt.Sprintf("spec.volumeClaimTemplates[%d].spec.storageClassName", i), k.defaultClass())
			}
		}
	}
	for _, c := range k.clusters.items {
		current, _ := k.storageOf(c)
		if !c.Spec.Storage.namesClass() {
			report(c.object, "spec.storage.storageClass", current)
		}
		if wal := c.Spec.WALStorage; wal != nil && !wal.namesClass() {
			report(c.object, "spec.walStorage.storageClass", k.defaultClass())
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
	return c.Spec.StorageClassName != nil || c.Metadata.Annotations["volume.beta.kubernetes.io/storage-class"] != ""
}

func (s clusterStorage) namesClass() bool {
	return s.StorageClass != "" || s.PVCTemplate.StorageClassName != nil
}

func (s claimSpec) class() string {
	if s.StorageClassName == nil {
		return ""
	}
	return *s.StorageClassName
}

func (k checker) defaultClass() string {
	if defaults := k.defaults(); len(defaults) > 0 {
		return defaults[0].name()
	}
	return ""
}

// storageOf returns the least durable class that the cluster uses. Its claims
// count before its spec, because a claim never changes its class.
func (k checker) storageOf(c cluster) (string, medium) {
	var names []string
	for _, pvc := range k.claims.items {
		if pvc.partOf(c) {
			names = append(names, pvc.Spec.class())
		}
	}
	if len(names) == 0 {
		for _, s := range []*clusterStorage{&c.Spec.Storage, c.Spec.WALStorage} {
			if s != nil && s.namesClass() {
				names = append(names, cmp.Or(s.StorageClass, s.PVCTemplate.class()))
			} else if s != nil {
				names = append(names, k.defaultClass())
			}
		}
	}
	name := slices.MinFunc(names, func(a, b string) int { return cmp.Compare(k.mediumOf(a), k.mediumOf(b)) })
	return name, k.mediumOf(name)
}

func (k checker) mediumOf(class string) medium {
	for _, s := range k.classes.items {
		if s.name() == class {
			return s.medium()
		}
	}
	if m, ok := wellKnownClasses[class]; ok {
		return m
	}
	return unknownMedium
}
