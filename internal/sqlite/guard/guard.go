// Package guard runs an application so that none of its descendants runs beyond its lease or outlives holdfast.
//
// The application's parent is a second holdfast process, the guard. It is a child subreaper, so
// no descendant can leave its tree, whatever its process group or session. Each of the two
// processes kills that tree when the other one dies.
package guard

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Command is the hidden subcommand of `holdfast sqlite` that calls Serve.
const Command = "watchdog"

const (
	killLimit = 5 * time.Second
	stopPoll  = 10 * time.Millisecond
)

// Clock is monotonic, and unlike Go's clock it counts the time in suspend.
func Clock() time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &now)
	return time.Duration(now.Nano())
}

// order goes to the guard. The first one names the command.
type order struct {
	Command string `json:"command,omitempty"`
	Terms
	Level *priority.Level `json:"level,omitempty"` // of the application, if the guard has inherited a precedence
}

// event comes from the guard: first the application's process ID, then its end.
type event struct {
	PID   int    `json:"pid,omitempty"`
	Error string `json:"error,omitempty"`
}

// Spec describes an application.
type Spec struct {
	Command        string // for /bin/sh
	Terms          Terms
	Environ        []string
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	Lock           *os.File   // stays open until every process has ended; optional
	Admit          gate.Admit // of the application's writes; nil for none
}

// Application is a command and all its descendants.
type Application struct {
	PID     int
	Ungated error // why it runs without the gate that was asked for

	guard   procfs.ProcStat
	exited  chan struct{} // the command
	err     error
	drained chan struct{} // every descendant

	mu     sync.Mutex
	orders *os.File
}

// Start starts the guard and the application.
func Start(s Spec) (*Application, error) {
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return nil, fmt.Errorf("become a subreaper: %w", err)
	}
	ordersIn, orders, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer ordersIn.Close()
	events, eventsOut, err := os.Pipe()
	if err != nil {
		return nil, errors.Join(err, orders.Close())
	}
	cmd := exec.CommandContext(context.Background(), "/proc/self/exe", "sqlite", Command)
	cmd.Args[0] = "guard" // whoever kills holdfast by its name must miss this process
	cmd.Env, cmd.Stdin, cmd.Stdout, cmd.Stderr = s.Environ, s.Stdin, s.Stdout, s.Stderr
	cmd.ExtraFiles, cmd.SysProcAttr, cmd.WaitDelay = []*os.File{ordersIn, eventsOut, s.Lock}, &syscall.SysProcAttr{Setsid: true}, time.Second
	a := &Application{orders: orders, exited: make(chan struct{}), drained: make(chan struct{})}
	err = a.startGuard(cmd, s.Admit)
	_ = eventsOut.Close()
	if err != nil {
		return nil, errors.Join(err, orders.Close(), events.Close())
	}
	a.guard.PID = cmd.Process.Pid
	if p, err := procfs.NewProc(a.guard.PID); err == nil {
		if stat, err := p.Stat(); err == nil {
			a.guard = stat
		}
	}
	go a.reap(cmd)
	var started event
	decoder := json.NewDecoder(events)
	first := order{Command: s.Command, Terms: s.Terms}
	if levels, raised := priority.Current(); raised {
		first.Level = &levels.Supervised
	}
	if err = json.NewEncoder(orders).Encode(first); err == nil {
		err = decoder.Decode(&started)
	}
	if err == nil && started.PID == 0 {
		err = errors.New(started.Error)
	}
	if err != nil {
		return nil, errors.Join(err, orders.Close(), events.Close())
	}
	a.PID = started.PID
	go func() {
		defer events.Close()
		var ended event
		if decoder.Decode(&ended) != nil {
			a.err = errors.New("its guard process was killed")
		} else if ended.Error != "" {
			a.err = errors.New(ended.Error)
		}
		close(a.exited)
	}()
	return a, nil
}

// startGuard starts the guard behind the gate. The guard keeps the listener open, so that no held write fails if holdfast is killed.
func (a *Application) startGuard(cmd *exec.Cmd, admit gate.Admit) (err error) {
	if admit == nil {
		return cmd.Start()
	}
	var g *gate.Gate
	a.Ungated = gate.Start(func(started *gate.Gate) {
		cmd.ExtraFiles = append(cmd.ExtraFiles, started.Listener)
		g, err = started, cmd.Start()
	})
	if a.Ungated != nil {
		return cmd.Start()
	}
	if err != nil {
		return errors.Join(err, g.Listener.Close())
	}
	go g.Serve(admit)
	go func() {
		<-a.drained
		_ = g.Listener.Close()
	}()
	return nil
}

// Includes reports whether a process is one of the application's.
func (a *Application) Includes(pid int) bool {
	for pid > 1 {
		p, err := procfs.NewProc(pid)
		if err != nil {
			return false
		}
		stat, _ := p.Stat() // a process that has ended has no parent
		if pid = stat.PPID; pid == a.guard.PID {
			return true
		}
	}
	return false
}

// reap waits for the guard. If that was killed, its orphans are our children now.
func (a *Application) reap(cmd *exec.Cmd) {
	defer close(a.drained)
	if err := cmd.Wait(); err == nil || errors.Is(err, exec.ErrWaitDelay) {
		return
	}
	self := os.Getpid()
	session, _ := unix.Getsid(0) // of our other children, and no process can join it
	for {
		orphans := tree(func(p procfs.ProcStat) bool {
			return p.PPID == self && p.Session != session && p.Starttime >= a.guard.Starttime
		})
		if len(orphans) == 0 {
			return
		}
		signalAll(orphans, syscall.SIGKILL)
		time.Sleep(stopPoll)
		for _, p := range orphans {
			_, _ = syscall.Wait4(p.PID, nil, syscall.WNOHANG, nil)
		}
	}
}

// Wait returns when the command has exited. Its descendants may still run.
func (a *Application) Wait() error {
	<-a.exited
	return a.err
}

// Pause stops every process, in case the guard is frozen. Only the guard resumes them, so that
// a holdfast that freezes just before it does so cannot undo the guard's next pause.
func (a *Application) Pause() {
	select {
	case <-a.drained: // the guard's process ID may have been reused
	default:
		pauseTree(a.guard.PID)
	}
}

// Permit replaces the guard's terms.
func (a *Application) Permit(t Terms) {
	a.mu.Lock()
	defer a.mu.Unlock()
	_ = a.orders.SetWriteDeadline(time.Now().Add(watchPeriod))
	_ = json.NewEncoder(a.orders).Encode(order{Terms: t})
}

// Stop sends SIGTERM, and SIGKILL after grace or when ctx ends. It reports whether every process has ended.
// The command's own process group gets SIGTERM first, so that a process manager can stop its workers in order.
func (a *Application) Stop(ctx context.Context, grace time.Duration) bool {
	if grace > 0 {
		ctx, cancel := context.WithTimeout(ctx, grace)
		defer cancel()
		signalAll(a.group(), syscall.SIGTERM)
		for len(a.group()) > 0 && wait.Sleep(ctx, stopPoll) {
			continue
		}
		signalAll(a.processes(), syscall.SIGTERM)
		select {
		case <-a.drained:
		case <-ctx.Done():
		}
	}
	a.mu.Lock()
	_ = a.orders.Close()
	a.mu.Unlock()
	for deadline := time.Now().Add(killLimit); time.Now().Before(deadline); {
		signalAll(a.processes(), syscall.SIGKILL) // the guard may be frozen
		select {
		case <-a.drained:
			return true
		case <-time.After(stopPoll):
		}
	}
	return len(a.processes()) == 0
}

// processes returns the descendants that are not zombies.
func (a *Application) processes() (running []procfs.ProcStat) {
	select {
	case <-a.drained: // the guard's process ID may have been reused
		return nil
	default:
	}
	for _, p := range childrenOf(a.guard.PID) {
		if p.State != "Z" || p.NumThreads > 1 {
			running = append(running, p)
		}
	}
	return running
}

func (a *Application) group() (members []procfs.ProcStat) {
	for _, p := range a.processes() {
		if p.PGRP == a.PID {
			members = append(members, p)
		}
	}
	return members
}
