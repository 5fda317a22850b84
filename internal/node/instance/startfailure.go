package instance

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// AlarmStartFailed carries Postgres's own error while it cannot start or replay WAL.
var AlarmStartFailed = alarm.Define("start-failed")

// startFailures remembers why Postgres does not stay up.
type startFailures struct {
	*env
	serverLog *serverLog

	mu    sync.Mutex
	text  string
	count int // consecutive failures
	at    time.Time
}

// newStartFailures does no I/O.
func newStartFailures(en *env, serverLog *serverLog) *startFailures {
	return &startFailures{env: en, serverLog: serverLog}
}

func (sf *startFailures) record(why string) {
	sf.mu.Lock()
	defer sf.mu.Unlock()
	sf.text, sf.count, sf.at = "Postgres cannot start: "+why, sf.count+1, time.Now()
	sf.cfg.Alarms.Set(AlarmStartFailed, sf.text)
}

// recordError records an error that prevented a launch, unless the start was cancelled.
func (sf *startFailures) recordError(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil {
		sf.record(err.Error())
	}
}

func (sf *startFailures) clear() {
	sf.mu.Lock()
	defer sf.mu.Unlock()
	sf.text, sf.count = "", 0
	sf.cfg.Alarms.Set(AlarmStartFailed, "")
}

func (sf *startFailures) last() string {
	sf.mu.Lock()
	defer sf.mu.Unlock()
	return sf.text
}

// watch records a failure if s exits during startup or because replay failed. A standby may
// accept connections before it reaches the record that stops it.
func (sf *startFailures) watch(s *server) {
	go func() { // not waited for: the log's disk may hang
		select {
		case <-sf.ctx.Done():
			return
		case <-s.exited:
		}
		log, whole := sf.serverLog.tail(s)
		neverReady := whole && !strings.Contains(log, "ready to accept") && !strings.Contains(log, "shutdown request")
		if neverReady || startupFailed.MatchString(log) {
			sf.record(sf.serverLog.fatalMessage(s))
		}
	}()
}

// pause limits a standby that keeps failing to one start in two seconds.
func (sf *startFailures) pause(ctx context.Context) {
	sf.mu.Lock()
	count, at := sf.count, sf.at
	sf.mu.Unlock()
	if count >= 3 {
		wait.Sleep(ctx, time.Until(at.Add(2*time.Second)))
	}
}
