// Package child starts and stops the application and Litestream, and holds the lease without which the application does not run.
package child

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// guardScript reads a process group ID and kills the group when its input closes.
// The parent-death signal alone would miss the children of a shell.
const guardScript = `trap '' HUP INT TERM; read group || exit; read released || kill -s KILL -- "-$group"`

// Process is a child in a process group of its own that cannot outlive us.
type Process struct {
	PID    int
	exited chan struct{}
	Err    error // valid once exited is closed
	end    func(ctx context.Context, grace time.Duration)
	once   sync.Once
	asked  atomic.Bool // Stop was called while it ran

	// Only the application has these.
	guarded  Guarded
	Survived bool // a descendant could not be killed; valid after stop
}

// Guarded is an application under its guard.
type Guarded interface {
	Pause()
	Permit(guard.Terms)
}

// NewProcess stands for a process that this package has not started, as in the simulator. Stop calls kill.
// app is nil for Litestream.
func NewProcess(pid int, kill func(), app Guarded) *Process {
	p := &Process{PID: pid, exited: make(chan struct{}), guarded: app}
	p.end = func(context.Context, time.Duration) {
		kill()
		close(p.exited)
	}
	return p
}

// ForApplication stands for an application that has started.
func ForApplication(app *guard.Application) *Process {
	p := &Process{PID: app.PID, exited: make(chan struct{}), guarded: app}
	p.end = func(ctx context.Context, grace time.Duration) { p.Survived = !app.Stop(ctx, grace) }
	go func() {
		p.Err = app.Wait()
		close(p.exited)
	}()
	return p
}

// StartHelper starts a helper such as Litestream. The shell that guards it inherits lock.
func StartHelper(cmd *exec.Cmd, lock *os.File) (*Process, error) {
	shell := exec.CommandContext(context.Background(), "/bin/sh", "-c", guardScript, "holdfast-guard")
	shell.SysProcAttr, shell.ExtraFiles = &syscall.SysProcAttr{Setpgid: true}, []*os.File{lock}
	pipe, err := shell.StdinPipe()
	if err != nil {
		return nil, err
	}
	if err := shell.Start(); err != nil {
		return nil, err
	}
	cmd.SysProcAttr, cmd.WaitDelay = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}, time.Second
	p, started := &Process{exited: make(chan struct{})}, make(chan error)
	go func() {
		runtime.LockOSThread() // the parent-death signal follows the end of the thread, and package gate ends threads
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			p.Err = cmd.Wait()
			close(p.exited)
		}
	}()
	if err := <-started; err != nil {
		_ = pipe.Close()
		_ = shell.Wait()
		return nil, err
	}
	fmt.Fprintln(pipe, cmd.Process.Pid)
	if levels, raised := priority.Current(); raised { // a snapshot must not push the application aside
		priority.Lower(cmd.Process.Pid, levels.Initial)
	}
	p.PID = cmd.Process.Pid
	p.end = func(ctx context.Context, grace time.Duration) {
		if grace <= 0 || !p.signalAndWait(ctx, syscall.SIGTERM, grace) {
			p.signalAndWait(context.Background(), syscall.SIGKILL, 5*time.Second)
			<-p.exited
		}
		fmt.Fprintln(pipe)
		_ = shell.Wait()
	}
	return p, nil
}

// Done is closed when the process has exited. For a nil process it never is.
func (p *Process) Done() <-chan struct{} {
	if p == nil {
		return nil
	}
	return p.exited
}

// Exited reports whether Done is closed.
func (p *Process) Exited() bool {
	return wait.Received(p.Done())
}

// Stop sends SIGTERM to the group, and SIGKILL after grace or when ctx ends.
func (p *Process) Stop(ctx context.Context, grace time.Duration) {
	if p == nil {
		return
	}
	p.once.Do(func() {
		p.asked.Store(!p.Exited())
		p.end(ctx, grace)
	})
}

// WasStopped reports whether the process was still running when Stop was called.
func (p *Process) WasStopped() bool { return p.asked.Load() }

func (p *Process) Kill() { p.Stop(context.Background(), 0) }

// signalAndWait reports whether the whole group ended in time.
func (p *Process) signalAndWait(ctx context.Context, signal syscall.Signal, limit time.Duration) bool {
	_ = syscall.Kill(-p.PID, signal)
	for deadline := time.Now().Add(limit); time.Now().Before(deadline) && wait.Sleep(ctx, 5*time.Millisecond); {
		select {
		case <-p.exited:
			if !groupRunning(p.PID) {
				return true
			}
		default:
		}
	}
	return false
}

// groupRunning ignores zombies, which a container's first process may never reap.
func groupRunning(group int) bool {
	if syscall.Kill(-group, 0) == syscall.ESRCH { //nolint:errorlint // a bare errno
		return false
	}
	all, err := procfs.AllProcs()
	for _, p := range all {
		if id, _ := syscall.Getpgid(p.PID); id == group {
			if stat, err := p.Stat(); err == nil && (stat.State != "Z" || stat.NumThreads > 1) {
				return true
			}
		}
	}
	return err != nil
}
