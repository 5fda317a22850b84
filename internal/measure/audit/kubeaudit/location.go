package kubeaudit

import (
	"cmp"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
)

// regionalEndpoint matches the object stores whose host name includes the location.
var regionalEndpoint = regexp.MustCompile(`\d\.(your-objectstorage\.com|amazonaws\.com|digitaloceanspaces\.com|backblazeb2\.com|wasabisys\.com)$|\.scw\.cloud$`)

// backupLocation compares the bucket's endpoint with the region labels of the nodes.
func (k checker) backupLocation(c cluster, store *barmanStore) {
	what, host := "Backup location of "+c.String(), ""
	if store != nil {
		if u, err := url.Parse(store.EndpointURL); err == nil {
			host = strings.TrimSuffix(strings.ToLower(u.Hostname()), ".")
		}
	}
	if host == "" {
		k.report.Skip(what, "no endpointURL shows where the bucket is")
		return
	}
	labels := strings.Split(host, ".")
	inCluster := !strings.ContainsAny(host, ".:") || len(labels) > 2 && labels[2] == "svc" || len(labels) == 2 && labels[1] == c.Metadata.Namespace
	var regions []string
	for _, n := range k.nodes.items {
		for _, a := range n.Status.Addresses {
			inCluster = inCluster || a.Address == host
		}
		region := cmp.Or(n.Metadata.Labels["topology.kubernetes.io/region"], n.Metadata.Labels["csi.hetzner.cloud/location"])
		if region != "" && k.mayRunOn(c, n) && !slices.Contains(regions, region) {
			regions = append(regions, region)
		}
	}
	report := func(where string) {
		k.add(audit.Risk, "backup-same-location", c.object, "Backups go to "+host+", "+where+".", "One fire or outage can take the database and its backups.",
			"Set endpointURL and destinationPath to a bucket in another location, then take a new base backup.")
	}
	switch {
	case inCluster:
		report("inside this Kubernetes cluster")
	case !k.can(what, k.nodes.visibility):
	case len(regions) == 0:
		k.report.Skip(what, "its nodes have no topology.kubernetes.io/region label")
	case len(regions) == 1 && slices.Contains(labels, regions[0]):
		report("in " + regions[0] + " like the database")
	case !regionalEndpoint.MatchString(host):
		k.report.Skip(what, "cannot tell where "+host+" is")
	}
}

// mayRunOn is true for the nodes of the cluster's pods, or for all if it has none.
func (k checker) mayRunOn(c cluster, n node) bool {
	found := false
	for _, p := range k.instances.items {
		if p.partOf(c) && p.scheduled() {
			if found = true; p.Spec.NodeName == n.name() {
				return true
			}
		}
	}
	return !found
}
