package lifecycle

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// StartFailures remembers why Postgres does not stay up.
type StartFailures struct {
	*pgenv.Env
	serverLog *postmaster.Log

	mu    sync.Mutex
	text  string
	count int // consecutive failures
	at    time.Time
}

// NewStartFailures does no I/O.
func NewStartFailures(en *pgenv.Env, serverLog *postmaster.Log) *StartFailures {
	return &StartFailures{Env: en, serverLog: serverLog}
}

func (sf *StartFailures) record(why string) {
	sf.mu.Lock()
	defer sf.mu.Unlock()
	sf.text, sf.count, sf.at = "Postgres cannot start: "+why, sf.count+1, time.Now()
	sf.Alarms.Set(alarm.StartFailed, sf.text)
}

// recordError records an error that prevented a launch, unless the start was cancelled.
func (sf *StartFailures) recordError(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil {
		sf.record(err.Error())
	}
}

// Clear ends the alarm, once the server stays up.
func (sf *StartFailures) Clear() {
	sf.mu.Lock()
	defer sf.mu.Unlock()
	sf.text, sf.count = "", 0
	sf.Alarms.Set(alarm.StartFailed, "")
}

// Last returns why Postgres last failed to start, or "".
func (sf *StartFailures) Last() string {
	sf.mu.Lock()
	defer sf.mu.Unlock()
	return sf.text
}

// watch records a failure if s exits during startup or because replay failed. A standby may
// accept connections before it reaches the record that stops it.
func (sf *StartFailures) watch(s *postmaster.Server) {
	go func() { // not waited for: the log's disk may hang
		select {
		case <-sf.Lifetime.Done():
			return
		case <-s.Exited:
		}
		log, whole := sf.serverLog.Tail(s)
		neverReady := whole && !s.Stopping() && !strings.Contains(log, "ready to accept") && !strings.Contains(log, "shutdown request")
		if neverReady || postmaster.StartupFailed.MatchString(log) {
			sf.record(sf.serverLog.FatalMessage(s))
		}
	}()
}

// pause limits a standby that keeps failing to one start in two seconds.
func (sf *StartFailures) pause(ctx context.Context) {
	sf.mu.Lock()
	count, at := sf.count, sf.at
	sf.mu.Unlock()
	if count >= 3 {
		wait.Sleep(ctx, time.Until(at.Add(2*time.Second)))
	}
}
