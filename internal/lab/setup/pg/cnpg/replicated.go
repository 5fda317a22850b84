package cnpg

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/kubernetes"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// replicated is a primary with synchronous standbys.
type replicated struct {
	cluster
	fenced []string
}

// Stage switches over, if necessary, to an instance on a disposable node: one that
// runs the operator for setup.OperatorPower, and one that does not for setup.HostPower.
func (r *replicated) Stage(ctx context.Context, f setup.Fault) error {
	ctx, cancel := setup.Within(ctx, stageTimeout)
	defer cancel()
	if err := r.Start(ctx); err != nil || f != setup.HostPower && f != setup.OperatorPower {
		return err
	}
	operators, err := r.operatorNodes(ctx)
	if err != nil {
		return err
	}
	fits := func(p *kubernetes.Pod) bool {
		return p.Disposable() && slices.Contains(operators, p.Node()) == (f == setup.OperatorPower)
	}
	if fits(r.Leader) {
		return nil
	}
	if i := slices.IndexFunc(r.Pods, fits); i >= 0 {
		return r.switchTo(ctx, r.Pods[i])
	}
	where := "without"
	if f == setup.OperatorPower {
		where = "with"
	}
	return fmt.Errorf("%w: no instance is on a disposable node %s the operator, which runs on %s", setup.ErrNotStaged, where, strings.Join(operators, ", "))
}

// switchTo does what `kubectl cnpg promote` does.
func (r *replicated) switchTo(ctx context.Context, p *kubernetes.Pod) error {
	r.trace("switching over to %s on node %s", p.PodName(), p.Node())
	err := kube.Set(ctx, r.Namespace.Resource(kubernetes.Clusters), clusterName, "status", map[string]string{
		"targetPrimary": p.PodName(), "targetPrimaryTimestamp": time.Now().Format(metav1.RFC3339Micro), "phase": phaseSwitchover,
	})
	if err != nil {
		return fmt.Errorf("switch over to %s: %w", p.PodName(), err)
	}
	if err := r.Start(ctx); err != nil || r.Leader == p {
		return err
	}
	return fmt.Errorf("switch over to %s: the operator chose %s", p.PodName(), r.Leader.PodName())
}

func (r *replicated) Recover(ctx context.Context) (setup.Recovery, error) { return r.awaitPrimary(ctx) }

// Settle implements setup.Healing.
func (r *replicated) Settle(ctx context.Context, _ time.Time) (setup.Recovery, error) {
	return r.awaitPrimary(ctx)
}

func (r *replicated) Rejoin(ctx context.Context) (setup.Recovery, error) {
	return r.Namespace.Rejoin(ctx, "both standbys are synchronous again", r.healthy)
}

// KeepDown fences an instance, as `kubectl cnpg fencing on` does.
func (r *replicated) KeepDown(ctx context.Context, h place.Host) (release func() error, err error) {
	name := r.Postgres(h).Name
	_, err = r.ShutDown(ctx, h, func(ctx context.Context) error { return r.fence(ctx, append(r.fenced, name)) })
	return func() error {
		return r.fence(ctx, slices.DeleteFunc(r.fenced, func(n string) bool { return n == name }))
	}, err
}

func (r *replicated) fence(ctx context.Context, instances []string) error {
	r.fenced = instances
	list, err := json.Marshal(instances)
	if err != nil {
		return err
	}
	return r.annotate(ctx, "cnpg.io/fencedInstances", string(list))
}
