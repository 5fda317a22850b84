// Package child starts and stops the application and Litestream, and holds the lease without which the application does not run.
package child

import (
	"context"
	"io"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sys/childproc"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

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

// NewProcess stands for an application that this package has not started, as in the simulator. Stop calls kill.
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

// StartHelper starts a helper that has no children, such as Litestream. It holds lock until it has ended, and ends with this process.
// Stop closes its standard input, which it must take as the request to end.
func StartHelper(cmd *exec.Cmd, input io.Closer, lock *os.File) (*Process, error) {
	cmd.SysProcAttr, cmd.WaitDelay = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}, time.Second
	cmd.ExtraFiles = []*os.File{lock}
	ended, err := childproc.Start(cmd, (*exec.Cmd).Start)
	if err != nil {
		return nil, err
	}
	p := &Process{PID: cmd.Process.Pid, exited: make(chan struct{})}
	go func() {
		p.Err = <-ended
		close(p.exited)
	}()
	if levels, raised := priority.Current(); raised { // a snapshot must not push the application aside
		priority.Lower(p.PID, levels.Initial)
	}
	p.end = func(ctx context.Context, grace time.Duration) {
		_ = input.Close()
		select {
		case <-p.exited:
		case <-ctx.Done():
		case <-time.After(grace):
		}
		_ = cmd.Process.Kill() // it may have ended
		<-p.exited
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

// Stop asks the process to end, and kills it after grace or when ctx ends.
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
