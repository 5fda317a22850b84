package rolehook

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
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
	ctx, cancel := context.WithTimeout(ctx, h.Limit())
	defer cancel()
	var stderr tail
	cmd := exec.CommandContext(ctx, h.OnRoleChange[0], h.OnRoleChange[1:]...)
	cmd.Dir, cmd.Stderr = "/", &stderr
	cmd.Env = append(cmd.Environ(), "HOLDFAST_CLUSTER="+e.Cluster, "HOLDFAST_NODE="+e.Node, "HOLDFAST_ROLE="+string(e.Role),
		"HOLDFAST_PREVIOUS_ROLE="+string(e.Previous), "HOLDFAST_EPOCH="+strconv.FormatUint(e.Epoch, 10))
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = 100 * time.Millisecond // a daemon that the hook started may keep stderr open

	runtime.LockOSThread() // Pdeathsig follows the thread, not the process
	defer runtime.UnlockOSThread()
	err := cmd.Run()
	if err == nil || errors.Is(err, exec.ErrWaitDelay) {
		return nil
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		err = fmt.Errorf("timed out after %s", h.Limit())
	}
	if text := strings.Join(strings.Fields(string(stderr)), " "); text != "" {
		return fmt.Errorf("%w: %s", err, termtext.Clean(text))
	}
	return err
}

// tail keeps the last bytes written to it.
type tail []byte

func (t *tail) Write(p []byte) (int, error) {
	const limit = 300
	*t = append(*t, p...)
	*t = (*t)[max(0, len(*t)-limit):]
	return len(p), nil
}
