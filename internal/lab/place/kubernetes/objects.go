package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

var (
	namespaces     = core("namespaces")
	nodes          = core("nodes")
	pods           = core("pods")
	secrets        = core("secrets")
	services       = core("services")
	volumes        = core("persistentvolumes")
	storageClasses = schema.GroupVersionResource{Group: "storage.k8s.io", Version: "v1", Resource: "storageclasses"}
	attachments    = schema.GroupVersionResource{Group: "storage.k8s.io", Version: "v1", Resource: "volumeattachments"}
	leases         = schema.GroupVersionResource{Group: "coordination.k8s.io", Version: "v1", Resource: "leases"}
)

// Clusters is CloudNativePG's main resource.
var Clusters = schema.GroupVersionResource{Group: "postgresql.cnpg.io", Version: "v1", Resource: "clusters"}

func core(resource string) schema.GroupVersionResource {
	return schema.GroupVersionResource{Version: "v1", Resource: resource}
}

type object struct {
	metav1.ObjectMeta `json:"metadata"`
}

type conditions []metav1.Condition

func (c conditions) ready() bool {
	return slices.ContainsFunc(c, func(c metav1.Condition) bool { return c.Type == "Ready" && c.Status == metav1.ConditionTrue })
}

type nodeObject struct {
	object
	Spec struct {
		ProviderID string
		Taints     []taint
	}
	Status struct {
		Conditions conditions
		Addresses  []struct{ Address string }
		Capacity   map[string]string
		NodeInfo   struct{ Architecture, BootID, KernelVersion, KubeletVersion, OSImage string }
	}
}

type taint struct{ Effect string }

// schedulable reports whether a pod without tolerations can start on the node.
func (n nodeObject) schedulable() bool {
	return n.Status.Conditions.ready() && !slices.ContainsFunc(n.Spec.Taints, func(t taint) bool { return t.Effect != "PreferNoSchedule" })
}

type podObject struct {
	object
	Spec struct {
		NodeName   string
		Containers []struct{ Image string }
		Volumes    []struct{ PersistentVolumeClaim struct{ ClaimName string } }
	}
	Status struct {
		Phase, PodIP                             string
		Conditions                               conditions
		InitContainerStatuses, ContainerStatuses []struct {
			State struct {
				Waiting struct{ Reason, Message string }
			}
		}
	}
}

// notReady explains why the pod does not serve, or returns nil.
func (p podObject) notReady() error {
	switch {
	case p.DeletionTimestamp != nil:
		return fmt.Errorf("pod %s is terminating", p.Name)
	case p.Status.Conditions.ready():
		return nil
	}
	why := []string{p.Status.Phase}
	for _, c := range p.Status.Conditions {
		if c.Type == "PodScheduled" && c.Message != "" {
			why = append(why, c.Message)
		}
	}
	for _, c := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses) {
		switch w := c.State.Waiting; w.Reason {
		case "ImagePullBackOff", "InvalidImageName":
			return permanent{fmt.Errorf("pod %s: %s; check the image's name in the study's `kubernetes` section", p.Name, w.Message)}
		case "":
		default:
			why = append(why, w.Reason)
		}
	}
	return fmt.Errorf("pod %s is not ready: %s", p.Name, strings.Join(why, ", "))
}

type volumeObject struct {
	object
	Spec struct {
		ClaimRef                      struct{ Namespace, Name string }
		PersistentVolumeReclaimPolicy string
		StorageClassName              string
		NodeAffinity                  struct {
			Required struct{ NodeSelectorTerms []selectorTerm }
		}
	}
}

type selectorTerm struct {
	MatchExpressions []requirement `json:"matchExpressions,omitempty"`
	MatchFields      []requirement `json:"matchFields,omitempty"`
}

type requirement = metav1.LabelSelectorRequirement

// reachableFrom reports whether the volume's node affinity allows the node.
func (v volumeObject) reachableFrom(n nodeObject) bool {
	terms := v.Spec.NodeAffinity.Required.NodeSelectorTerms
	return len(terms) == 0 || slices.ContainsFunc(terms, func(t selectorTerm) bool {
		return matches(t.MatchExpressions, n.Labels) && matches(t.MatchFields, map[string]string{"metadata.name": n.Name})
	})
}

func matches(all []requirement, values map[string]string) bool {
	return !slices.ContainsFunc(all, func(r requirement) bool {
		value, exists := values[r.Key]
		in := exists && slices.Contains(r.Values, value)
		return !map[metav1.LabelSelectorOperator]bool{"In": in, "NotIn": !in, "Exists": exists, "DoesNotExist": !exists}[r.Operator]
	})
}

type attachmentObject struct {
	Spec struct {
		NodeName string
		Source   struct{ PersistentVolumeName string }
	}
	Status struct{ Attached bool }
}

// pollInterval is the resolution of the events that are read from the API.
const pollInterval = 250 * time.Millisecond

// permanent is an error that waiting does not cure.
type permanent struct{ error }

// Await polls until check returns nil. If ctx ends first, it reports check's last error.
func Await(ctx context.Context, what string, check func() error) error {
	var last error
	for {
		err := check()
		if err == nil || errors.As(err, new(permanent)) {
			return err
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
		if !wait.Sleep(ctx, pollInterval) {
			return fmt.Errorf("wait for %s: %w (%s)", what, context.Cause(ctx), last.Error())
		}
	}
}
