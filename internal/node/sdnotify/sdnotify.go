// Package sdnotify reports the agent's state to systemd without blocking the caller.
package sdnotify

import (
	"log/slog"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

const (
	queueLength  = 64
	flushTimeout = 100 * time.Millisecond
)

// Restarting is the state of an agent that starts again within its process, as in a recovery or a major
// upgrade. That can take as long as a first start, but systemd's watchdog is already running.
const Restarting = "restarting"

// Notifier sends sd_notify messages from its own goroutine, because
// daemon.SdNotify blocks while the socket is full. Outside systemd it does nothing.
// It is not safe for concurrent use.
type Notifier struct {
	queue    chan string
	done     chan struct{}
	watchdog time.Duration // zero if disabled
	lastPing time.Time
}

// Start returns a Notifier for the process's NOTIFY_SOCKET and WATCHDOG_USEC.
func Start(log *slog.Logger) *Notifier {
	watchdog, err := daemon.SdWatchdogEnabled(false)
	if err != nil {
		log.Warn("ignoring invalid systemd watchdog settings", "error", err)
	}
	n := &Notifier{queue: make(chan string, queueLength), done: make(chan struct{}), watchdog: watchdog}
	go n.send(log)
	return n
}

// send delivers the queue. From Restarting until READY=1, it pings the watchdog by itself.
func (n *Notifier) send(log *slog.Logger) {
	defer close(n.done)
	var pings <-chan time.Time
	for failing := false; ; {
		state, open := daemon.SdNotifyWatchdog, true
		select {
		case state, open = <-n.queue:
		case <-pings:
		}
		switch {
		case !open:
			return
		case state == Restarting && n.watchdog > 0:
			state, pings = daemon.SdNotifyWatchdog, time.Tick(n.watchdog/4)
		case state == Restarting:
			continue
		case state == daemon.SdNotifyReady:
			pings = nil
		}
		_, err := daemon.SdNotify(false, state)
		if err != nil && !failing {
			log.Warn("cannot notify systemd", "error", err)
		}
		failing = err != nil
	}
}

// Notify queues a message, or drops it if the queue is full. Watchdog pings are
// limited to four per watchdog period. They come from the agent's event loop,
// so they stop when that loop hangs.
func (n *Notifier) Notify(state string) {
	if state == daemon.SdNotifyWatchdog {
		if n.watchdog == 0 || time.Since(n.lastPing) < n.watchdog/4 {
			return
		}
		n.lastPing = time.Now()
	}
	select {
	case n.queue <- state:
	default:
	}
}

// Close waits briefly for queued messages. Notify must not be called afterwards.
func (n *Notifier) Close() {
	close(n.queue)
	select {
	case <-n.done:
	case <-time.After(flushTimeout):
	}
}
