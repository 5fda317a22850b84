package kubeaudit

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
)

const (
	clusterLabel = "cnpg.io/cluster"
	appLabel     = "app.kubernetes.io/name"
	operatorApp  = "cloudnative-pg"
)

// Inventory holds the objects to check, from a live cluster or from files.
type Inventory struct {
	// Namespace limits the databases and claims to one namespace; "" is all.
	Namespace string

	classes         list[storageClass]
	snapshotClasses list[object]
	nodes           list[node]
	claims          list[claim]
	volumes         list[persistentVolume]
	instances       list[pod]
	operators       list[deployment]
	operatorPods    list[pod]
	clusters        list[cluster]
	schedules       list[scheduledBackup]
	backups         list[backup]
	stores          list[objectStore]
	workloads       list[workload]
	services        list[service]
	configMaps      list[configMap]
	autoscalers     list[autoscaler]
	volumeBackups   list[volumeBackup]
	operated        list[operated]
	chartSources    list[chartSource]
	releases        []release
	byFolder        map[string][]cluster // see checker.archivingTo

	live          bool
	readDirectory bool              // so what is missing from the input is not applied, unless a gap hides it
	ownsLocalPath bool              // a file matches ownLocalPath
	denied        map[string]string // by kind: why a live cluster did not list it
	gaps          []gap
	patches       []object // that no kustomization in the input applies
	objects       int      // of any kind, read from files
	elsewhere     []string // the namespaces that Namespace left out
}

// visibility tells an empty list from one that could not be read.
type visibility struct {
	known        bool
	notInstalled bool
	why          string // if not known
}

type list[T located] struct {
	visibility
	items []T
	index map[string]int

	namespaces namespaceIndex
}

// add decodes an object. It refuses two different ones of the same name in one
// file: checking either alone would mislead. If lenient, it keeps the fields that it can read, and both objects.
func (l *list[T]) add(head object, data []byte, lenient bool) error {
	var item T
	if err := json.Unmarshal(data, &item); err != nil && !lenient {
		return fmt.Errorf("%s: %w", head, explain(err))
	}
	if o, ok := any(&item).(interface{ setOrigin(origin) }); ok {
		o.setOrigin(head.from)
	}
	i, isKnown := l.index[head.key()]
	switch {
	case !isKnown || head.name() == "":
	case head.from.root != head.from.file || head.from.file == "" || reflect.DeepEqual(l.items[i], item):
		return nil
	case !lenient:
		return fmt.Errorf("%s is defined twice, differently; check one environment at a time, or pipe `kubectl kustomize` to -f -", head)
	}
	if l.index == nil {
		l.index = map[string]int{}
	}
	l.index[head.key()], l.items, l.known = len(l.items), append(l.items, item), true
	return nil
}

func explain(err error) error {
	if e, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return fmt.Errorf("%s cannot hold a value of type %s; check its quotes and indentation", strings.ToLower(strings.TrimPrefix(e.Field, "object.")), e.Value)
	}
	return err
}

// source says which objects go into a list.
type source struct {
	group, kind, resource string // without a resource, it is read from files only
	version               string // "" for v1
	scoped                bool   // limited by Inventory.Namespace
	label                 string // KEY=VALUE, or "" for all
	lenient               bool   // most objects of the kind have nothing to do with a database, so a mistake in one is no error
	*visibility
	add func(object, []byte, bool) error
}

func sourceOf[T located](l *list[T], group, kind, resource string, scoped bool, label string) source {
	return source{group: group, kind: kind, resource: resource, scoped: scoped, label: label, visibility: &l.visibility, add: l.add}
}

func lenientSource[T located](l *list[T], apiVersion, kind, resource string, scoped bool) source {
	s := sourceOf(l, groupOf(apiVersion), kind, resource, scoped, "")
	s.version, s.lenient = apiVersion[strings.LastIndex(apiVersion, "/")+1:], true
	return s
}

// sources lists the kinds that are read. An object goes to the first that matches.
func (inv *Inventory) sources() []source {
	const cnpg, operator = cnpgGroup, appLabel + "=" + operatorApp
	all := []source{
		sourceOf(&inv.classes, "storage.k8s.io", "StorageClass", "storageclasses", false, ""),
		sourceOf(&inv.snapshotClasses, "snapshot.storage.k8s.io", "VolumeSnapshotClass", "volumesnapshotclasses", false, ""),
		sourceOf(&inv.nodes, "", "Node", "nodes", false, ""),
		sourceOf(&inv.claims, "", "PersistentVolumeClaim", "persistentvolumeclaims", true, ""),
		sourceOf(&inv.instances, "", "Pod", "pods", true, "cnpg.io/podRole=instance"),
		sourceOf(&inv.operators, "apps", "Deployment", "deployments", false, operator),
		sourceOf(&inv.operatorPods, "", "Pod", "pods", false, operator),
		sourceOf(&inv.clusters, cnpg, "Cluster", "clusters", true, ""),
		sourceOf(&inv.schedules, cnpg, "ScheduledBackup", "scheduledbackups", true, ""),
		sourceOf(&inv.backups, cnpg, "Backup", "backups", true, ""),
		sourceOf(&inv.stores, barmanGroup, "ObjectStore", "objectstores", true, ""),

		lenientSource(&inv.workloads, "apps/v1", "StatefulSet", "statefulsets", true),
		lenientSource(&inv.workloads, "apps/v1", "Deployment", "deployments", true),
		lenientSource(&inv.workloads, "apps/v1", "DaemonSet", "daemonsets", true),
		lenientSource(&inv.workloads, "batch/v1", "CronJob", "cronjobs", true),
		lenientSource(&inv.workloads, "v1", "Pod", "pods", true),
		lenientSource(&inv.workloads, "apps/v1", "ReplicaSet", "", true),
		lenientSource(&inv.workloads, "v1", "ReplicationController", "", true),
		lenientSource(&inv.workloads, "apps.openshift.io/v1", "DeploymentConfig", "", true),
		lenientSource(&inv.workloads, "argoproj.io/v1alpha1", "Rollout", "", true),
		lenientSource(&inv.services, "v1", "Service", "services", true),
		lenientSource(&inv.configMaps, "v1", "ConfigMap", "configmaps", true),
		lenientSource(&inv.volumes, "v1", "PersistentVolume", "persistentvolumes", false),
		lenientSource(&inv.autoscalers, "autoscaling/v2", "HorizontalPodAutoscaler", "horizontalpodautoscalers", true),
		lenientSource(&inv.volumeBackups, "velero.io/v1", "Schedule", "schedules", false),
		lenientSource(&inv.volumeBackups, "longhorn.io/v1beta2", "RecurringJob", "recurringjobs", false),
		lenientSource(&inv.volumeBackups, "config.kio.kasten.io/v1alpha1", "Policy", "policies", false),
		lenientSource(&inv.volumeBackups, "k8up.io/v1", "Schedule", "schedules", true),
		lenientSource(&inv.volumeBackups, "volsync.backube/v1alpha1", "ReplicationSource", "replicationsources", true),
		lenientSource(&inv.chartSources, fluxSourceGroup+"/v1", "OCIRepository", "", false),
		lenientSource(&inv.chartSources, fluxSourceGroup+"/v1", "HelmChart", "", false),
	}
	for key := range otherOperators { // a live cluster shows them as the owners of workloads
		group, kind, _ := strings.Cut(key, "/")
		all = append(all, lenientSource(&inv.operated, group+"/v1", kind, "", true))
	}
	return all
}

// leavesOut reports whether Namespace excludes a namespace, and remembers that one.
func (inv *Inventory) leavesOut(namespace string) bool {
	if inv.Namespace == "" || namespace == "" || namespace == inv.Namespace || hasVariable(namespace) {
		return false
	}
	if !slices.Contains(inv.elsewhere, namespace) {
		inv.elsewhere = append(inv.elsewhere, namespace)
	}
	return true
}

// addJSON adds an object to the list that wants it, if there is one.
func (inv *Inventory) addJSON(data []byte, from origin) error {
	head := object{from: from}
	invalid := json.Unmarshal(data, &head) // matters only for the kinds that are checked
	for _, s := range inv.sources() {
		key, value, _ := strings.Cut(s.label, "=")
		switch {
		case s.kind != head.Kind || s.group != head.group() || head.Metadata.Labels[key] != value:
		case s.scoped && inv.leavesOut(head.Metadata.Namespace):
		case invalid != nil && !s.lenient:
			return fmt.Errorf("%s: %w", head, explain(invalid))
		case head.name() == "" && head.Kind == "Cluster":
			return errors.New("a Cluster lacks metadata.name; add it")
		default:
			return s.add(head, data, s.lenient)
		}
	}
	return nil
}

// Fetch lists the objects of a live cluster. It sends only list requests, and none for Secrets.
func (inv *Inventory) Fetch(ctx context.Context, client *kube.Client) error {
	inv.live, inv.denied = true, map[string]string{}
	readable := false
	for _, s := range inv.sources() {
		if s.resource == "" {
			continue
		}
		resource := schema.GroupVersionResource{Group: s.group, Version: cmp.Or(s.version, "v1"), Resource: s.resource}
		namespace := ""
		if s.scoped {
			namespace = inv.Namespace
		}
		items, err := kube.List[json.RawMessage](ctx, client.Resource(resource).Namespace(namespace), s.label)
		switch {
		case apierrors.IsForbidden(err):
			s.why = fmt.Sprintf("no permission to list %s", resource.GroupResource())
			if s.scoped && namespace == "" {
				s.why += " in all namespaces; try -n NAMESPACE"
			}
			if s.lenient {
				inv.denied[s.kind] = s.why
			}
		case apierrors.IsNotFound(err):
			s.why, s.notInstalled = fmt.Sprintf("the CRD %s is not installed", resource.GroupResource()), true
		case err != nil && s.lenient && ctx.Err() == nil: // such as a backup tool whose webhook is down
			inv.denied[s.kind] = fmt.Sprintf("cannot list %s: %v", resource.GroupResource(), err)
		case err != nil:
			return fmt.Errorf("list %s: %w; check that `kubectl get nodes` works", resource.GroupResource(), err)
		default:
			s.known, readable = true, true
		}
		for _, item := range items {
			if err := inv.addJSON(item, origin{}); err != nil {
				return err
			}
		}
	}
	if !readable {
		return errors.New("nothing was checked: this account may not list any of the objects; try -n NAMESPACE or another --context")
	}
	return nil
}
