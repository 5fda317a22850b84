package kubeaudit

import (
	"cmp"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
)

// regionalEndpoint matches the object stores whose host name includes the location.
var regionalEndpoint = regexp.MustCompile(`\d\.(your-objectstorage\.com|amazonaws\.com|digitaloceanspaces\.com|backblazeb2\.com|wasabisys\.com)$|\.scw\.cloud$`)

var serviceName = regexp.MustCompile(`^[a-z0-9-]+$`)

// storeNamespace matches the usual namespaces of an object store, none of which is a top-level domain.
var storeNamespace = regexp.MustCompile(`^(default|minio.*|garage|rook-ceph|seaweedfs|rustfs|.*-system)$`)

func hostOf(store *barmanStore) string {
	if store == nil {
		return ""
	}
	return hostOfEndpoint(store.EndpointURL)
}

const sameLocationConsequence = "One fire or outage can take the database and its backups."

// hostOfEndpoint takes a URL, or HOST:PORT.
func hostOfEndpoint(endpoint string) string {
	if !strings.Contains(endpoint, "://") {
		endpoint = "//" + endpoint
	}
	// A variable is no valid host name, but the labels around it can tell enough.
	u, err := url.Parse(placeholder.ReplaceAllString(shellVariable.ReplaceAllString(endpoint, "$${x}"), "variable.variable"))
	if err != nil {
		return ""
	}
	return strings.TrimSuffix(strings.ToLower(u.Hostname()), ".")
}

// The addresses that barman-cloud accepts.
var (
	s3Path       = regexp.MustCompile(`^(?i:s3)://[^/]`)
	googlePath   = regexp.MustCompile(`^(gs://|https://console\.cloud\.google\.com/storage/browser/)[^/]`)
	httpEndpoint = regexp.MustCompile(`^(?i:https?)://[^/]`)
)

// storeAddress reports an address that the operator accepts and barman-cloud then refuses.
func (k checker) storeAddress(c cluster, store *barmanStore) {
	check := func(field, value string, valid *regexp.Regexp, form string) {
		if value != "" && !hasVariable(value) && !valid.MatchString(value) {
			k.add(audit.Risk, "invalid-store-address", c.object, fmt.Sprintf("The %s of its archive, %q, is not of the form %s.", field, value, form),
				"Nothing is archived, and WAL fills the disk.", "Correct "+field+", then take a new base backup.")
		}
	}
	switch {
	case store == nil:
	case store.S3Credentials != nil:
		check("destinationPath", store.DestinationPath, s3Path, "s3://BUCKET/FOLDER")
		check("endpointURL", store.EndpointURL, httpEndpoint, "https://HOST")
	case store.GoogleCredentials != nil:
		check("destinationPath", store.DestinationPath, googlePath, "gs://BUCKET/FOLDER")
	}
}

// insideCluster reports whether a host is a Service or a node.
func (k checker) insideCluster(o object, host string) bool {
	labels := strings.Split(host, ".")
	if len(labels) == 2 && labels[0] != "variable" { // SERVICE.NAMESPACE, unless it is a domain
		return labels[1] == o.Metadata.Namespace || storeNamespace.MatchString(labels[1])
	}
	return serviceName.MatchString(host) || len(labels) > 2 && labels[2] == "svc" || strings.HasSuffix(host, ".svc.cluster.local") ||
		slices.ContainsFunc(k.nodes.items, func(n node) bool {
			return slices.ContainsFunc(n.Status.Addresses, func(a struct{ Address string }) bool { return a.Address == host })
		})
}

// backupLocation compares the bucket's endpoint with the region labels of the nodes.
func (k checker) backupLocation(c cluster, store *barmanStore) {
	const topic = "Backup location"
	host := hostOf(store)
	if host == "" {
		k.skip(topic, c.object, "no endpointURL shows where the bucket is")
		return
	}
	labels := strings.Split(host, ".")
	var regions []string
	for _, n := range k.nodes.items {
		region := cmp.Or(n.Metadata.Labels["topology.kubernetes.io/region"], n.Metadata.Labels["csi.hetzner.cloud/location"])
		if region != "" && k.mayRunOn(c, n) && !slices.Contains(regions, region) {
			regions = append(regions, region)
		}
	}
	report := func(where string) {
		k.add(audit.Risk, "backup-same-location", c.object, "Backups go to "+host+", "+where+".", sameLocationConsequence,
			"Set endpointURL and destinationPath to a bucket in another location, then take a new base backup.")
	}
	switch {
	case k.insideCluster(c.object, host):
		report("inside this Kubernetes cluster")
	case !k.can(topic, k.nodes.visibility):
	case len(regions) == 0:
		k.skip(topic, c.object, "its nodes have no topology.kubernetes.io/region label")
	case len(regions) == 1 && slices.Contains(labels, regions[0]):
		report("in " + regions[0] + " like the database")
	case !regionalEndpoint.MatchString(host):
		k.skip(topic, c.object, "cannot tell where "+host+" is")
	}
}

// mayRunOn is true for the nodes of the cluster's pods, or for all if it has none.
func (k checker) mayRunOn(c cluster, n node) bool {
	found := false
	for _, p := range k.instances.near(c.object) {
		if p.partOf(c) && p.scheduled() {
			found = true
			if p.Spec.NodeName == n.name() {
				return true
			}
		}
	}
	return !found
}
