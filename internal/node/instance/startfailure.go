package instance

import (
	"context"
	"regexp"
	"slices"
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

var (
	startupFailed = regexp.MustCompile(`startup process \(PID (\d+)\) (?:exited with exit code 1|was terminated)`)
	logLevel      = regexp.MustCompile(`\b(LOG|FATAL|PANIC|DETAIL|HINT):  `)
)

// sessionErrors end one connection and say nothing about the server's exit.
var sessionErrors = []string{"the database system is ", "terminating ", "pg_hba.conf rejects", "could not connect to the primary"}

// fatalIn returns the last fatal error in a server's log with the lines that explain it, or "". It
// prefers the lines of a failed startup process, then those of pid.
func fatalIn(log, pid string) string {
	if m := startupFailed.FindStringSubmatch(log); m != nil {
		pid = m[1]
	}
	byPID := pid != "" && strings.Contains(log, "["+pid+"]") // depends on log_line_prefix
	var notes, found []string
	explains := false
	for line := range strings.Lines(log) {
		m := logLevel.FindStringSubmatchIndex(line)
		if m == nil || byPID && !strings.Contains(line, "["+pid+"]") {
			continue
		}
		switch level, text := line[m[2]:m[3]], strings.TrimSpace(line[m[1]:]); {
		case strings.HasPrefix(text, "skipping missing configuration file"), strings.HasPrefix(text, "starting PostgreSQL"):
		case level == "LOG":
			notes, explains = append(notes, text), false
		case level == "DETAIL" || level == "HINT":
			if explains {
				found = append(found, text)
			}
		case slices.ContainsFunc(sessionErrors, func(s string) bool { return strings.Contains(text, s) }):
			explains = false
		default:
			found, explains = []string{level + ":  " + text}, true
			if causeIsLoggedFirst.MatchString(text) {
				found = append(found, notes[max(0, len(notes)-2):]...)
			}
		}
	}
	return strings.Join(found, "; ")
}

var causeIsLoggedFirst = regexp.MustCompile(`contains errors|could not load .*hba|could not create any`)
