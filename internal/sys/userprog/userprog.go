// Package userprog runs a program that the user has configured.
package userprog

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/childproc"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
	"github.com/holdfast-db/holdfast/internal/sys/tailbuf"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

// Run runs argv without a shell. prepare may set its environment and input. The time limit kills
// its whole process group. An error ends with the program's standard error.
func Run(ctx context.Context, argv []string, limit time.Duration, prepare func(*exec.Cmd)) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	stderr := tailbuf.Buffer{Limit: 300}
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Dir, cmd.Stderr = "/", &stderr
	cmd.SysProcAttr = childproc.DieWithParent(&syscall.SysProcAttr{Setpgid: true}, syscall.SIGKILL)
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = 100 * time.Millisecond // a daemon that the program started may keep stderr open
	prepare(cmd)

	err := childproc.Run(cmd, priority.Start)
	if err == nil || errors.Is(err, exec.ErrWaitDelay) {
		return nil
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		err = fmt.Errorf("timed out after %s", limit)
	}
	if text := strings.Join(strings.Fields(stderr.String()), " "); text != "" {
		return fmt.Errorf("%w: %s", err, termtext.Clean(text))
	}
	return err
}
