package pod

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// This file keeps a pod for each member when a rollback or an old manifest lowers the replicas.

const (
	replicasInterval = 5 * time.Second
	requestTimeout   = 3 * time.Second
)

// statefulSet has the fields that an agent reads.
type statefulSet struct {
	Metadata metav1.ObjectMeta `json:"metadata"`
	Spec     struct {
		Replicas int `json:"replicas"`
	} `json:"spec"`
	Status struct {
		UpdateRevision string `json:"updateRevision"`
	} `json:"status"`
}

// stopsAll reports whether somebody has asked for every pod to stop.
func (s statefulSet) stopsAll() bool {
	return s.Spec.Replicas == 0 || s.Metadata.DeletionTimestamp != nil
}

// withoutPod returns the members that s has no replica for.
func (s statefulSet) withoutPod(members []string) []string {
	return slices.DeleteFunc(slices.Clone(members), func(name string) bool { return s.stopsAll() || ordinalOf(name) < s.Spec.Replicas })
}

func (p *platform) readStatefulSet(ctx context.Context) (statefulSet, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	object, err := p.api.sets.Get(ctx, p.config.Cluster, metav1.GetOptions{})
	if err != nil {
		return statefulSet{}, err
	}
	return kube.Decode[statefulSet](object)
}

// restoreReplicas scales set up until each of these members has a pod.
func (p *platform) restoreReplicas(ctx context.Context, set statefulSet, members []string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	replicas := set.Spec.Replicas
	for _, name := range members {
		replicas = max(replicas, ordinalOf(name)+1)
	}
	// The test fails if somebody has scaled it meanwhile. The resource version would also fail for each change of its status.
	patch := fmt.Appendf(nil, `[{"op": "test", "path": "/spec/replicas", "value": %d}, {"op": "replace", "path": "/spec/replicas", "value": %d}]`, set.Spec.Replicas, replicas)
	_, err := p.api.sets.Patch(ctx, p.config.Cluster, types.JSONPatchType, patch, metav1.PatchOptions{FieldManager: fieldManager}, "scale")
	if apierrors.IsInvalid(err) || apierrors.IsConflict(err) {
		return nil
	} else if err != nil {
		return fmt.Errorf("%s must run, so run `kubectl scale statefulset %s --replicas=%d`: %w", strings.Join(members, " and "), p.config.Cluster, replicas, err)
	}
	p.Log.Warn("restored the replicas, because the cluster still has these members; set replicas in the values, or remove the members with `holdfast cluster leave` first",
		"members", members, "lowered_to", set.Spec.Replicas, "replicas", replicas)
	return nil
}

// keepReplicas brings back the members whose pods could not do so before they stopped.
func (p *platform) keepReplicas(ctx context.Context, agent orchestrator.Control) {
	for logged := ""; wait.Sleep(ctx, replicasInterval); {
		silent := agent.SilentMembers()
		if len(silent) == 0 || !(volume{p.config}).hasData() { // a new pod does not know the members yet
			continue
		}
		set, err := p.readStatefulSet(ctx)
		if err != nil {
			continue
		}
		missing := set.withoutPod(silent)
		cutOff := len(missing) < len(silent) && !agent.Leadership().Open // it may not have heard that a member has left
		if len(missing) == 0 || cutOff {
			continue
		}
		if err := p.restoreReplicas(ctx, set, missing); err != nil && err.Error() != logged {
			logged = err.Error()
			p.Log.Error("cannot restore the replicas", "error", err)
		}
	}
}
