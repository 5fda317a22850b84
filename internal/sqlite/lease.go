package sqlite

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
)

const (
	// WatchdogCommand is the hidden subcommand of `holdfast sqlite` that runs Watchdog.
	WatchdogCommand = "watchdog"
	watchdogDelay   = 200 * time.Millisecond // holdfast itself kills first
)

// bootClock is monotonic, and unlike Go's clock it counts the time in suspend.
func bootClock() failover.Instant {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &now)
	return time.Duration(now.Nano())
}

// lease is the time for which the application may run under --fence-after. Its context
// ends with it. Without --fence-after it is never extended, and lasts until close.
type lease struct {
	context.Context
	end   context.CancelFunc
	clock failover.Clock

	mu       sync.Mutex
	until    failover.Instant // 0 before the first extension
	orders   *os.File
	watchdog *process
}

func newLease(clock failover.Clock) *lease {
	l := &lease{clock: clock}
	l.Context, l.end = context.WithCancel(context.Background())
	return l
}

// extend moves the end of a lease that is still running.
func (l *lease) extend(until failover.Instant) {
	l.check()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.Err() == nil && until > l.until {
		l.until = until
		l.order("until", int64(until+watchdogDelay))
	}
}

// check ends the lease if its time is over.
func (l *lease) check() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.until > 0 && l.clock() >= l.until {
		l.end()
	}
}

// order sends a line to the watchdog, if there is one. The caller holds l.mu.
func (l *lease) order(verb string, value int64) {
	if l.orders != nil {
		_ = l.orders.SetWriteDeadline(time.Now().Add(samplePeriod))
		fmt.Fprintln(l.orders, verb, value)
	}
}

// startWatchdog starts a process that enforces the lease even if holdfast is frozen.
func (l *lease) startWatchdog(lock *os.File) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	in, out, err := os.Pipe()
	if err != nil {
		return err
	}
	defer in.Close()
	cmd := exec.CommandContext(context.Background(), "/proc/self/exe", "sqlite", WatchdogCommand)
	cmd.Args[0], cmd.Stdin, cmd.Dir, cmd.Env = "holdfast", in, "/", []string{"GOMAXPROCS=1"}
	if l.watchdog, err = startProcess(cmd, lock); err != nil {
		_ = out.Close()
		return err
	}
	l.orders = out
	l.order("until", int64(l.until+watchdogDelay))
	go func() {
		<-l.watchdog.done()
		l.end()
	}()
	return nil
}

// guard has the application killed at the end of the lease, whatever the main loop is waiting for.
func (l *lease) guard(app *process) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.order("group", int64(app.pid))
	context.AfterFunc(l, app.kill)
}

func (l *lease) close() {
	l.end()
	l.watchdog.kill()
	l.mu.Lock()
	defer l.mu.Unlock()
	_ = l.orders.Close()
	l.orders = nil
}

// Watchdog reads lines "group PGID" and "until NANOSECONDS", and kills that process group
// when the boot clock passes the last deadline. It also returns when its input ends.
func Watchdog(input io.Reader) {
	lines := make(chan string)
	go func() {
		defer close(lines)
		for scanner := bufio.NewScanner(input); scanner.Scan(); {
			lines <- scanner.Text()
		}
	}()
	orders := map[string]int64{}
	for tick, late := time.Tick(samplePeriod), 0; late < 2; { // twice, so that waiting orders are read after a pause
		select {
		case line, open := <-lines:
			if !open {
				return
			}
			var verb string
			var value int64
			if _, err := fmt.Sscan(line, &verb, &value); err == nil {
				orders[verb] = value
			}
		case <-tick:
			if late++; orders["group"] <= 1 || int64(bootClock()) < orders["until"] {
				late = 0
			}
		}
	}
	_ = syscall.Kill(-int(orders["group"]), syscall.SIGKILL)
}
