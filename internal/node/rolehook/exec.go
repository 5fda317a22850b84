package rolehook

import (
	"context"
	"fmt"
	"os/exec"
	"strconv"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/sys/userprog"
)

// Event is what a hook receives in its environment.
type Event struct {
	Cluster, Node  string
	Role, Previous Role
	Epoch          uint64
}

// Check returns an error if the configured program cannot be run.
func Check(c *config.Node) error {
	if len(c.Hooks.OnRoleChange) == 0 {
		return nil
	}
	if _, err := exec.LookPath(c.Hooks.OnRoleChange[0]); err != nil {
		return c.At("hooks.on_role_change", fmt.Errorf("%w; name an executable file, with each argument as a further list item", err))
	}
	return nil
}

// Run runs the hook once, if there is one. A timeout kills its whole process group.
func (e Event) Run(ctx context.Context, h config.Hooks) error {
	if len(h.OnRoleChange) == 0 {
		return nil
	}
	return userprog.Run(ctx, h.OnRoleChange, h.Limit(), func(cmd *exec.Cmd) {
		cmd.Env = append(cmd.Environ(), "HOLDFAST_CLUSTER="+e.Cluster, "HOLDFAST_NODE="+e.Node, "HOLDFAST_ROLE="+string(e.Role),
			"HOLDFAST_PREVIOUS_ROLE="+string(e.Previous), "HOLDFAST_EPOCH="+strconv.FormatUint(e.Epoch, 10))
	})
}
