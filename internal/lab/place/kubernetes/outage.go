package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// FailoverTimeout covers the 300 s for which pods tolerate an unreachable node, and
// the 6 minutes after which Kubernetes detaches a volume by force.
const FailoverTimeout = 13 * time.Minute

// UnverifiedVolumes is the setup.Kind.Unverified of setups that use RecoverAlone.
const UnverifiedVolumes = "not run on Piraeus or any other CSI driver"

// Outage is the timeline of a failed pod, as the client pod observes it.
type Outage struct {
	setup.Recovery

	pod      *Pod
	node     string // that the pod was on
	volume   string // set if it can follow the pod to another node
	attached bool   // the volume has been seen attached to node
}

// Outage starts a timeline. The pod must not have been refreshed since it failed.
func (p *Pod) Outage() *Outage { return &Outage{pod: p, node: p.Node()} }

// Mark records an event now, unless there is one of its kind. It returns the event's time.
func (o *Outage) Mark(kind result.EventKind, what string) time.Time {
	if i := slices.IndexFunc(o.Events, func(e setup.Event) bool { return e.Kind == kind }); i >= 0 {
		return o.Events[i].At
	}
	now := time.Now()
	o.Events = append(o.Events, setup.Event{Kind: kind, What: what, At: now})
	return now
}

// Await refreshes the pods and records what Kubernetes does until recovered returns nil.
// It returns setup.ErrNoStart on timeout, unless the API server was unreachable.
func (o *Outage) Await(ctx context.Context, recovered func(context.Context) error) error {
	waiting, cancel := setup.Within(ctx, FailoverTimeout)
	defer cancel()
	var observed time.Time
	err := Await(waiting, "the database", func() error {
		if err := o.observe(waiting); err != nil {
			return err
		}
		observed = time.Now()
		return recovered(waiting)
	})
	o.Done = time.Now()
	if err != nil && waiting.Err() != nil && ctx.Err() == nil && time.Since(observed) < time.Minute {
		return fmt.Errorf("%w: %w", setup.ErrNoStart, err)
	}
	return err
}

func (o *Outage) observe(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	api := o.pod.ns.site.api
	node, err := kube.Get[nodeObject](ctx, api.Resource(nodes), o.node)
	if ignoreNotFound(err) != nil {
		return err
	}
	if !node.Status.Conditions.ready() {
		o.Detected = o.Mark(result.EventNodeNotReady, "node "+o.node+" is not ready")
	}
	if err := o.pod.ns.Refresh(ctx); err != nil || o.volume == "" {
		return err
	}
	if node := o.pod.Node(); node != o.node {
		o.Mark(result.EventFailoverStarted, "a new pod is scheduled on node "+node)
	}
	all, err := kube.List[attachmentObject](ctx, api.Resource(attachments), "")
	if err == nil {
		o.observeAttachments(all)
	}
	return err
}

// observeAttachments follows status.attached. An attachment that is being deleted
// still holds the volume, and a new one does not hold it yet.
func (o *Outage) observeAttachments(all []attachmentObject) {
	var holders []string
	for _, a := range all {
		if a.Status.Attached && a.Spec.Source.PersistentVolumeName == o.volume {
			holders = append(holders, a.Spec.NodeName)
		}
	}
	if slices.Contains(holders, o.node) {
		o.attached = true
	} else if o.attached {
		o.Mark(result.EventVolumeDetached, "the volume is detached from node "+o.node)
	}
	for _, node := range holders {
		if node != o.node {
			o.Mark(result.EventVolumeAttached, "the volume is attached to node "+node)
		}
	}
}

// movableVolume returns the pod's volume if a node that satisfies to can mount it.
func (p *Pod) movableVolume(ctx context.Context, to func(node string) bool) (string, error) {
	api, pod := p.ns.site.api, p.state()
	allNodes, err := kube.List[nodeObject](ctx, api.Resource(nodes), "")
	if err != nil {
		return "", err
	}
	allVolumes, err := kube.List[volumeObject](ctx, api.Resource(volumes), "")
	targets := filter(allNodes, func(n nodeObject) bool { return n.schedulable() && to(n.Name) })
	for _, v := range allVolumes {
		for _, mounted := range pod.Spec.Volumes {
			claim := v.Spec.ClaimRef
			if claim.Namespace == p.ns.Name && claim.Name == mounted.PersistentVolumeClaim.ClaimName && slices.ContainsFunc(targets, v.reachableFrom) {
				return v.Name, nil
			}
		}
	}
	return "", err
}

// RecoverAlone waits until a pod without standbys serves again after a power cut. If its
// volume cannot move, or Kubernetes does not move it in time, it powers the node on.
func (p *Pod) RecoverAlone(ctx context.Context, serves func(context.Context) error) (_ setup.Recovery, err error) {
	o := p.Outage()
	if o.volume, err = p.movableVolume(ctx, func(node string) bool { return node != o.node }); err != nil {
		return o.Recovery, err
	}
	recovered := func(ctx context.Context) error {
		if !p.Powered() {
			return fmt.Errorf("pod %s is still on node %s", p.PodName(), o.node)
		}
		if err := p.state().notReady(); err != nil {
			return err
		}
		return serves(ctx)
	}
	o.How = "the volume is tied to its node, which was powered on at once"
	if o.volume != "" {
		if err := o.Await(ctx, recovered); err == nil {
			o.How = "automatic: Kubernetes moved the pod and its volume to node " + p.Node()
			o.Promoted = o.Mark(result.EventPromoted, "the database is ready on node "+p.Node())
			return o.Recovery, nil
		} else if !errors.Is(err, setup.ErrNoStart) {
			return o.Recovery, err
		}
		o.How = fmt.Sprintf("the database did not start on another node within %s, so its node was powered on", FailoverTimeout)
	}
	o.Operator = true
	o.Mark(result.EventPowerOn, "node "+o.node+" is powered on")
	if err := p.On(ctx); err != nil {
		return o.Recovery, err
	}
	err = o.Await(ctx, recovered)
	return o.Recovery, err
}

// MakeDisposable reschedules a pod without standbys if its node must not lose power.
// It returns setup.ErrNotStaged if the pod cannot get to one that may.
func (p *Pod) MakeDisposable(ctx context.Context) error {
	if p.Disposable() {
		return nil
	}
	volume, err := p.movableVolume(ctx, func(node string) bool { return slices.Contains(p.ns.site.Disposable, node) })
	if volume != "" {
		if err = p.Delete(ctx); err == nil {
			err = Await(ctx, "the rescheduled pod", func() error { return p.ns.Ready(ctx) })
		}
	}
	if err == nil && !p.Disposable() {
		err = fmt.Errorf("%w: the pod stays on node %s, which is not disposable", setup.ErrNotStaged, p.Node())
	}
	return err
}

// Rejoin powers on the node that is off, if any, and waits until all nodes are ready and
// complete returns nil. It returns setup.ErrNotWhole on timeout.
func (n *Namespace) Rejoin(ctx context.Context, how string, complete func(context.Context) error) (setup.Recovery, error) {
	o := Outage{Recovery: setup.Recovery{How: how}}
	n.mu.Lock()
	off := n.off
	n.mu.Unlock()
	if off != "" {
		o.Mark(result.EventPowerOn, "node "+off+" is powered on")
		if err := n.client.On(ctx); err != nil {
			return o.Recovery, err
		}
	}
	ctx, cancel := setup.Within(ctx, startTimeout)
	defer cancel()
	if err := n.awaitNodes(ctx); err != nil {
		return o.Recovery, err // a server that does not boot is not the setup's failure
	}
	if err := Await(ctx, "all members", func() error { return complete(ctx) }); err != nil {
		return o.Recovery, fmt.Errorf("%w: %w", setup.ErrNotWhole, err)
	}
	o.Done = o.Mark(result.EventRejoined, how)
	return o.Recovery, nil
}
