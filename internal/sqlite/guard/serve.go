package guard

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

const (
	ordersFD = 3 + iota
	eventsFD
	lockFD
	gateFD // if there is a gate

	watchPeriod = 50 * time.Millisecond
	pausePeriod = 250 * time.Millisecond // between two pauses, in case another program continues a process
)

// Serve is the guard. It runs the application, pauses or kills it at the end of its lease, kills it when
// holdfast ends, and returns once no descendant is left.
func Serve(environ []string) error {
	var st unix.Stat_t
	if unix.Fstat(ordersFD, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFIFO {
		return errors.New("only holdfast itself runs this command")
	}
	for fd := ordersFD; fd <= gateFD; fd++ {
		syscall.CloseOnExec(fd)
	}
	runtime.GOMAXPROCS(1)
	runtime.LockOSThread() // the parent-death signal belongs to a thread
	orders, events := bufio.NewReader(os.NewFile(ordersFD, "orders")), json.NewEncoder(os.NewFile(eventsFD, "events"))
	first, err := readOrder(orders)
	if err != nil {
		return err
	}
	if first.Until > 0 { // the end of the lease must not wait for the disk
		priority.LockProgram()
	}
	pid, err := launch(first, environ)
	if err != nil {
		return events.Encode(event{Error: err.Error()})
	}
	_ = os.Chdir("/")
	_ = events.Encode(event{PID: pid})
	go func() {
		obey(orders, first.Terms, pid)
		_ = syscall.Kill(-pid, syscall.SIGKILL)
		for pause := time.Millisecond; ; pause = min(2*pause, time.Second) { // a process may fork while it is being killed
			signalAll(childrenOf(os.Getpid()), syscall.SIGKILL)
			time.Sleep(pause)
		}
	}()
	for {
		var status syscall.WaitStatus
		switch ended, err := syscall.Wait4(-1, &status, syscall.WALL, nil); {
		case errors.Is(err, syscall.ECHILD):
			return nil
		case ended != pid:
		case status.Signaled():
			_ = events.Encode(event{Error: "signal: " + status.Signal().String()})
		case status.ExitStatus() != 0:
			_ = events.Encode(event{Error: fmt.Sprint("exit status ", status.ExitStatus())})
		default:
			_ = events.Encode(event{})
		}
	}
}

func launch(o order, environ []string) (pid int, err error) {
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return 0, fmt.Errorf("become a subreaper: %w", err)
	}
	if o.expired(Clock()) {
		return 0, errors.New("the lease has ended")
	}
	gate, open, err := os.Pipe()
	if err != nil {
		return 0, err
	}
	defer gate.Close()
	defer open.Close()
	// A new session, because a background group would be stopped for reading the terminal.
	pid, err = syscall.ForkExec("/bin/sh", []string{"/bin/sh", "-c", gatedShell, o.Command}, &syscall.ProcAttr{
		Env: environ, Files: []uintptr{0, 1, 2, gate.Fd()}, Sys: &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL},
	})
	if err == nil && o.Level != nil {
		priority.Lower(pid, *o.Level)
	}
	return pid, err
}

// gatedShell runs its first argument once descriptor 3 has closed, so that no child inherits the guard's precedence.
const gatedShell = `read gate <&3; exec /bin/sh -c "$0" 3<&-`

func readOrder(orders *bufio.Reader) (o order, err error) {
	line, err := orders.ReadBytes('\n')
	if err != nil {
		return o, err
	}
	err = json.Unmarshal(line, &o)
	return o, err
}

// obey pauses and resumes the application, whose process group is given, until it must be killed.
// One thread reads the orders and the clock, because on a busy host another one could be late with an order that has arrived.
func obey(orders *bufio.Reader, terms Terms, group int) {
	var pausedAt time.Duration // 0 while the application runs
	resumed := terms.Resumes
	for {
		now := Clock()
		expired := terms.expired(now)
		resume := !expired && (pausedAt > 0 || terms.Resumes != resumed)
		pause := expired && (pausedAt == 0 || now-pausedAt >= pausePeriod)
		kill := expired && now >= terms.Until+terms.MaxPause
		patience := watchPeriod // poll does not count the time in suspend
		if resume || pause || kill {
			patience = 0
		} else if terms.Until == 0 {
			patience = time.Hour
		}
		switch {
		case hasOrder(orders, patience):
			o, err := readOrder(orders)
			if err != nil {
				return
			}
			terms = o.Terms
		case kill:
			return
		case pause:
			_ = syscall.Kill(-group, syscall.SIGSTOP)
			pauseTree(os.Getpid())
			pausedAt = now
		case resume:
			resumeTree(os.Getpid(), terms)
			pausedAt, resumed = 0, terms.Resumes // if the terms have just expired, the next round pauses
		}
	}
}

// hasOrder also reports true once the orders have ended.
func hasOrder(orders *bufio.Reader, patience time.Duration) bool {
	for orders.Buffered() == 0 {
		waiting, err := unix.Poll([]unix.PollFd{{Fd: ordersFD, Events: unix.POLLIN}}, int(patience.Milliseconds()))
		if !errors.Is(err, unix.EINTR) {
			return waiting > 0
		}
	}
	return true
}
