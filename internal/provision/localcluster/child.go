package localcluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/node"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	stopTimeout  = 10 * time.Second
	restartDelay = 2 * time.Second
)

// child is a supervised holdfast process.
type child struct {
	title string // for messages
	files string // the path of its log and pid files, without the extension
	o     Options
	args  []string

	cmd      *exec.Cmd
	done     chan struct{} // closed when it has exited
	exitedAt time.Time
}

func (c *child) start() error {
	if c.done != nil && !c.exited() {
		return fmt.Errorf("%s is already running", c.title)
	}
	log, err := os.OpenFile(c.files+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close() //nolint:errcheck // the child has its own descriptor
	cmd := exec.CommandContext(context.Background(), c.o.Program, c.args...)
	cmd.Stdout, cmd.Stderr, cmd.Dir, cmd.Env = log, log, "/", c.o.Environ
	cmd.Env = append(cmd.Environ(), node.UnguardedEnv+"=yes")
	// Ctrl-C goes to the supervisor only. And where Linux shares out the CPUs by session, a raised
	// agent would starve the other programs of this terminal.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start %s: %w", c.title, err)
	}
	done := make(chan struct{})
	c.cmd, c.done = cmd, done
	go func() {
		_ = cmd.Wait() // the result stays in cmd.ProcessState
		c.exitedAt = time.Now()
		close(done)
	}()
	return os.WriteFile(c.files+".pid", []byte(strconv.Itoa(cmd.Process.Pid)+"\n"), 0o600)
}

func (c *child) exited() bool {
	return wait.Received(c.done)
}

// exitError returns nil while the process runs, and its last log line afterwards.
func (c *child) exitError() error {
	if !c.exited() {
		return nil
	}
	b, _ := os.ReadFile(c.files + ".log")
	lines := strings.Split(strings.TrimSpace(string(b)), "\n")
	return fmt.Errorf("%s exited (%s): %s", c.title, c.cmd.ProcessState, lines[len(lines)-1])
}

// RestartIfExited restarts the process two seconds after it exited, as a service manager would.
func (c *child) RestartIfExited() (restarted bool, err error) {
	if !c.exited() || time.Since(c.exitedAt) < restartDelay {
		return false, nil
	}
	return true, c.start()
}

func (c *child) stop() {
	if c.done == nil {
		return
	}
	_ = c.cmd.Process.Signal(syscall.SIGCONT) // the user may have frozen it
	_ = c.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-c.done:
	case <-time.After(stopTimeout):
		_ = c.cmd.Process.Kill()
		<-c.done
	}
}
