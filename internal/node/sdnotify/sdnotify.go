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
		log.Warn("ignoring invalid systemd watchdog settings", "err", err)
	}
	n := &Notifier{queue: make(chan string, queueLength), done: make(chan struct{}), watchdog: watchdog}
	go func() {
		defer close(n.done)
		failing := false
		for state := range n.queue {
			_, err := daemon.SdNotify(false, state)
			if err != nil && !failing {
				log.Warn("cannot notify systemd", "err", err)
			}
			failing = err != nil
		}
	}()
	return n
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
