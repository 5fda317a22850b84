package pod

import (
	"context"
	"fmt"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// This file delays a pod's stop until the cluster can spare it. A StatefulSet that manages its pods
// in parallel stops several at once, and begins a rollout without a look at the others.

// holdStopFor leaves the rest of the chart's grace period of 120 s for a switchover and a shutdown.
const holdStopFor = 75 * time.Second

// sibling is a member and its pod.
type sibling struct {
	name string
	uid  types.UID // empty without a pod

	votes    bool
	answers  bool // its agent
	works    bool // it is the primary, or streams from it
	stopping bool
	outdated bool // the pod is not of the StatefulSet's latest revision
}

// awaited returns the members that self must wait for, or nothing if it can stop. Pods that are
// stopping together take turns from the last to the first.
func awaited(self string, members []sibling) (names []string) {
	voters, staying := 0, 0
	for _, m := range members {
		if !m.votes {
			continue
		}
		voters++
		switch {
		case m.name == self:
		case m.works && (!m.stopping || ordinalOf(m.name) < ordinalOf(self)):
			staying++
		default:
			names = append(names, m.name)
		}
	}
	if 2*staying > voters {
		return nil
	}
	return names
}

// isStuck reports whether only the rollout can bring this member back. The rollout would reach it too late.
func (m sibling) isStuck() bool { return m.outdated && !m.answers && !m.stopping }

// holdStop returns when the cluster can spare this pod, when waiting is of no use, or after holdStopFor.
func (p *platform) holdStop(ctx context.Context, agent admin.Client) {
	ctx, cancel := context.WithTimeout(ctx, holdStopFor)
	defer cancel()
	for logged := []string(nil); ; {
		names, err := p.checkStop(ctx, agent)
		if len(names) > 0 && !slices.Equal(names, logged) {
			logged = names
			p.Log.Warn("waiting for other members, because the cluster has no majority without this pod", "members", names, "at_most", holdStopFor)
		}
		if len(names) > 0 && wait.Sleep(ctx, 500*time.Millisecond) {
			continue
		}
		if ctx.Err() != nil {
			p.Log.Error("stopping although the cluster needs this pod; writes resume when it or another member is back", "members", logged)
		} else if err != nil {
			p.Log.Warn("stopping without waiting for other members", "error", err)
		}
		return
	}
}

// checkStop returns the members to wait for, and helps them to come back.
func (p *platform) checkStop(ctx context.Context, agent admin.Client) ([]string, error) {
	set, err := p.readStatefulSet(ctx)
	if apierrors.IsNotFound(err) || err == nil && set.stopsAll() {
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("read the StatefulSet: %w", err)
	}
	s, err := agent.Status(ctx)
	if err != nil || !s.Known {
		return nil, err
	}
	members, err := p.readSiblings(ctx, s, set)
	if err != nil {
		return nil, fmt.Errorf("read the pods: %w", err)
	}
	if err := p.undoScaleDown(ctx, set, members); err != nil {
		return nil, err
	}
	// Without a deletion, the node is shutting down or a probe has failed.
	deleted := slices.ContainsFunc(members, func(m sibling) bool { return m.name == p.Name && m.stopping })
	if !deleted || !s.Majority() || s.Stopped() || s.Upgrade.Active() || s.Rollback.Active() {
		return nil, nil
	}
	names := awaited(p.Name, members)
	if len(names) > 0 {
		p.replaceStuck(ctx, members)
	}
	return names, nil
}

func (p *platform) undoScaleDown(ctx context.Context, set statefulSet, members []sibling) error {
	var names []string
	for _, m := range members {
		names = append(names, m.name)
	}
	missing := set.withoutPod(names)
	if len(missing) == 0 {
		return nil
	}
	return p.restoreReplicas(ctx, set, missing)
}

// readSiblings returns the members that stay in the cluster.
func (p *platform) readSiblings(ctx context.Context, s api.Status, set statefulSet) (all []sibling, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for _, m := range s.Members {
		if m.Leaving {
			continue
		}
		x := sibling{name: m.Node, votes: !m.Learner, answers: m.Answers, works: m.Answers && (m.Node == s.Primary || m.State == api.StateStreaming)}
		pod, err := p.api.pods.Get(ctx, m.Node, metav1.GetOptions{})
		if err != nil && !apierrors.IsNotFound(err) {
			return nil, err
		}
		if err == nil {
			x.uid, x.stopping = pod.GetUID(), pod.GetDeletionTimestamp() != nil
			x.outdated = pod.GetLabels()["controller-revision-hash"] != set.Status.UpdateRevision
		}
		all = append(all, x)
	}
	return all, nil
}

func (p *platform) replaceStuck(ctx context.Context, members []sibling) {
	for _, m := range members {
		if !m.isStuck() {
			continue
		}
		err := p.api.pods.Delete(ctx, m.name, metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &m.uid}})
		if err == nil {
			p.Log.Info("deleted an outdated pod that does not answer, so that the rollout replaces it first", "pod", m.name)
		}
	}
}
