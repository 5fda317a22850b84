package kubeaudit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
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
	statefulSets    list[statefulSet]
	instances       list[pod]
	operators       list[deployment]
	operatorPods    list[pod]
	clusters        list[cluster]
	schedules       list[scheduledBackup]
	backups         list[backup]
	stores          list[objectStore]

	live          bool
	readDirectory bool // so what is missing from the input is not applied, unless a gap hides it
	usesHelm      bool // so the input lacks objects that charts install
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

type list[T any] struct {
	visibility
	items []T
	index map[string]int
}

// add decodes an object. It refuses two different ones of the same name in one
// file: checking either alone would mislead.
func (l *list[T]) add(head object, data []byte) error {
	var item T
	if err := json.Unmarshal(data, &item); err != nil {
		return fmt.Errorf("%s: %w", head, explain(err))
	}
	if o, ok := any(&item).(interface{ setOrigin(origin) }); ok {
		o.setOrigin(head.from)
	}
	if i, ok := l.index[head.key()]; ok && head.name() != "" {
		if head.from.root == head.from.file && !reflect.DeepEqual(l.items[i], item) {
			return fmt.Errorf("%s is defined twice, differently; check one environment at a time, or pipe `kubectl kustomize` to -f -", head)
		}
		return nil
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
	group, kind, resource string
	scoped                bool   // limited by Inventory.Namespace
	label                 string // KEY=VALUE, or "" for all
	*visibility
	add func(object, []byte) error
}

func sourceOf[T any](l *list[T], group, kind, resource string, scoped bool, label string) source {
	return source{group, kind, resource, scoped, label, &l.visibility, l.add}
}

func (inv *Inventory) sources() []source {
	const cnpg, operator = cnpgGroup, appLabel + "=" + operatorApp
	return []source{
		sourceOf(&inv.classes, "storage.k8s.io", "StorageClass", "storageclasses", false, ""),
		sourceOf(&inv.snapshotClasses, "snapshot.storage.k8s.io", "VolumeSnapshotClass", "volumesnapshotclasses", false, ""),
		sourceOf(&inv.nodes, "", "Node", "nodes", false, ""),
		sourceOf(&inv.claims, "", "PersistentVolumeClaim", "persistentvolumeclaims", true, ""),
		sourceOf(&inv.statefulSets, "apps", "StatefulSet", "statefulsets", true, ""),
		sourceOf(&inv.instances, "", "Pod", "pods", true, "cnpg.io/podRole=instance"),
		sourceOf(&inv.operators, "apps", "Deployment", "deployments", false, operator),
		sourceOf(&inv.operatorPods, "", "Pod", "pods", false, operator),
		sourceOf(&inv.clusters, cnpg, "Cluster", "clusters", true, ""),
		sourceOf(&inv.schedules, cnpg, "ScheduledBackup", "scheduledbackups", true, ""),
		sourceOf(&inv.backups, cnpg, "Backup", "backups", true, ""),
		sourceOf(&inv.stores, barmanGroup, "ObjectStore", "objectstores", true, ""),
	}
}

// addJSON adds an object to the list that wants it, if there is one.
func (inv *Inventory) addJSON(data []byte, from origin) error {
	head := object{from: from}
	invalid := json.Unmarshal(data, &head) // matters only for the kinds that are checked
	group, _ := path.Split(head.APIVersion)
	for _, s := range inv.sources() {
		key, value, _ := strings.Cut(s.label, "=")
		namespace := head.Metadata.Namespace
		switch {
		case s.kind != head.Kind || s.group != strings.TrimSuffix(group, "/") || head.Metadata.Labels[key] != value:
		case s.scoped && inv.Namespace != "" && namespace != "" && namespace != inv.Namespace && !hasVariable(namespace):
			if !slices.Contains(inv.elsewhere, namespace) {
				inv.elsewhere = append(inv.elsewhere, namespace)
			}
		case invalid != nil:
			return fmt.Errorf("%s: %w", head, explain(invalid))
		case head.name() == "" && head.Kind == "Cluster":
			return errors.New("a Cluster lacks metadata.name; add it")
		default:
			return s.add(head, data)
		}
	}
	return nil
}

// Fetch lists the objects of a live cluster. It sends only list requests, and none for Secrets.
func (inv *Inventory) Fetch(ctx context.Context, client *kube.Client) error {
	inv.live = true
	readable := false
	for _, s := range inv.sources() {
		resource := schema.GroupVersionResource{Group: s.group, Version: "v1", Resource: s.resource}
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
		case apierrors.IsNotFound(err):
			s.why, s.notInstalled = fmt.Sprintf("the CRD %s is not installed", resource.GroupResource()), true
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
