package fault

import (
	"context"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// setUp is phase 1. The runner has already deployed and started the setup.
// The error wraps setup.ErrNotStaged if the fault cannot be injected into this deployment.
func (t *trial) setUp(ctx context.Context) error {
	cluster, ok := t.env.System.(setup.Cluster)
	if !ok {
		return fmt.Errorf("setup %s has no primary to inject a fault into", t.env.Kind.Name)
	}
	t.cluster = cluster
	return t.stage(ctx)
}

// stage lets the setup move its primary to where the fault can be injected.
func (t *trial) stage(ctx context.Context) error {
	if s, ok := t.cluster.(setup.Stager); ok {
		return s.Stage(ctx, t.fault())
	}
	return nil
}
