package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/dynamic"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
)

// A run's namespace holds the client pod and what Clean needs to know. It is removed last.
const (
	runLabel        = "holdfast/lab-run"        // on a run's namespace
	deploymentLabel = "holdfast/lab-deployment" // on a deployment's namespace; the value is the run
	offAnnotation   = "holdfast/powered-off"    // the node that may be off
	aliveAnnotation = "holdfast/alive"          // renewed by the launcher
	hurryAnnotation = "holdfast/deleting"

	aliveInterval = 3 * time.Second
	removeTimeout = 10 * time.Minute
)

func (p *provider) runs(ctx context.Context) ([]object, error) {
	all, err := kube.List[object](ctx, p.api.Resource(namespaces), runLabel)
	if err != nil {
		return nil, fmt.Errorf("list the namespaces: %w", err)
	}
	return filter(all, func(ns object) bool { return ns.Labels[runLabel] == ns.Name }), nil
}

// Clean removes the runs whose launcher is gone.
func (p *provider) Clean(ctx context.Context) (removed []string, err error) {
	if err := p.connect(); err != nil {
		return nil, err
	}
	runs, err := p.runs(ctx)
	if err != nil {
		return nil, err
	}
	for _, run := range runs {
		alive, err := changesWithin(ctx, p.api.Resource(namespaces), run.Name, 5*aliveInterval)
		if ignoreNotFound(err) != nil {
			return removed, err
		}
		if alive && run.DeletionTimestamp == nil {
			p.Progress("keeping namespace " + run.Name + ": its run is active")
			continue
		}
		l := &launcher{provider: p, run: run.Name}
		if name := run.Annotations[offAnnotation]; name != "" {
			if node, err := kube.Get[nodeObject](ctx, p.api.Resource(nodes), name); ignoreNotFound(err) != nil {
				return removed, err
			} else if err == nil {
				l.off = &node
			}
		}
		if err := l.remove(ctx); err != nil {
			return removed, err
		}
		removed = append(removed, "namespace "+run.Name+" with its deployments and volumes")
	}
	return removed, nil
}

// changesWithin reports whether an object is updated in the given time.
func changesWithin(ctx context.Context, resource dynamic.ResourceInterface, name string, d time.Duration) (bool, error) {
	first, err := kube.Get[object](ctx, resource, name)
	for end := time.Now().Add(d); err == nil && time.Now().Before(end); time.Sleep(pollInterval) {
		var now object
		if now, err = kube.Get[object](ctx, resource, name); err == nil && now.ResourceVersion != first.ResourceVersion {
			return true, nil
		}
	}
	return false, err
}

// remove restores power and deletes everything of the run. The garbage collector
// deletes the ClusterRole and its binding, which the namespace owns.
func (l *launcher) remove(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, removeTimeout)
	defer cancel()
	if l.off != nil {
		l.Progress("powering on node " + l.off.Name)
	}
	if err := l.powerOn(ctx); err != nil {
		return err
	}
	l.Progress("removing namespace " + l.run + " and its volumes")
	if err := l.removeDeployments(ctx); err != nil {
		return err
	}
	return Await(ctx, "the removal of the client pod", func() error { return l.deleteNamespaces(ctx, runLabel) })
}

// removeDeployments returns when their namespaces and volumes are gone.
func (l *launcher) removeDeployments(ctx context.Context) error {
	return Await(ctx, "the removal of the lab's deployments", func() error {
		if err := l.deleteNamespaces(ctx, deploymentLabel); err != nil {
			return err
		}
		return l.deleteVolumes(ctx)
	})
}

// deleteNamespaces starts their deletion. It returns an error while any exists.
func (l *launcher) deleteNamespaces(ctx context.Context, label string) error {
	all, err := kube.List[object](ctx, l.api.Resource(namespaces), label+"="+l.run)
	for _, ns := range all {
		if ns.DeletionTimestamp == nil {
			err = errors.Join(err, l.api.Resource(namespaces).Delete(ctx, ns.Name, metav1.DeleteOptions{}))
		}
		l.hurry(ctx, ns)
		err = errors.Join(err, fmt.Errorf("namespace %s still exists", ns.Name))
	}
	return err
}

// hurry speeds up a namespace's deletion. CloudNativePG's pods have a grace period of
// 30 minutes, and Kubernetes checks again only after half of it, or when the namespace changes.
func (l *launcher) hurry(ctx context.Context, ns object) {
	now := time.Now().Truncate(aliveInterval).UTC().Format(time.RFC3339)
	if ns.Annotations[hurryAnnotation] == now {
		return
	}
	// The deletion proceeds even if these fail.
	_ = l.api.Resource(pods).Namespace(ns.Name).DeleteCollection(ctx, metav1.DeleteOptions{GracePeriodSeconds: new(int64(1))}, metav1.ListOptions{})
	_ = kube.Set(ctx, l.api.Resource(namespaces), ns.Name, "metadata.annotations", map[string]string{hurryAnnotation: now})
}

// deleteVolumes has the provisioner delete the run's volumes, whatever their class's
// reclaim policy. It returns an error while any exists. Static volumes are the user's.
func (l *launcher) deleteVolumes(ctx context.Context) error {
	all, err := kube.List[volumeObject](ctx, l.api.Resource(volumes), "")
	for _, v := range all {
		if !strings.HasPrefix(v.Spec.ClaimRef.Namespace, l.run+"-") || v.Annotations["pv.kubernetes.io/provisioned-by"] == "" {
			continue
		}
		if v.Spec.PersistentVolumeReclaimPolicy != "Delete" {
			err = errors.Join(err, kube.Set(ctx, l.api.Resource(volumes), v.Name, "spec", map[string]string{"persistentVolumeReclaimPolicy": "Delete"}))
		}
		err = errors.Join(err, fmt.Errorf("volume %s still exists", v.Name))
	}
	return err
}

func ignoreNotFound(err error) error {
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}
