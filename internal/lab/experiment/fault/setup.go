package fault

import (
	"context"

	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// stage lets the setup move its primary to where the fault can be injected.
func (t *trial) stage(ctx context.Context) error {
	if s, ok := t.cluster.(setup.Stager); ok {
		return s.Stage(ctx, t.fault())
	}
	return nil
}
