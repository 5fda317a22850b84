package instance

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// TestLogIsShortened: the server's log does not grow without bounds while it runs.
func TestLogIsShortened(t *testing.T) {
	p := newPeers(t, "a")
	p.begin("a")
	a := p.all["a"]
	was := maxLog
	maxLog = 1000
	t.Cleanup(func() { maxLog = was })
	for range 50 {
		_ = a.sessions.exec(t.Context(), "SELECT nothing_of_that_name()")
	}
	if err := a.serverLog.rotate(); err != nil {
		t.Fatal(err)
	}
	_ = a.sessions.exec(t.Context(), "SELECT nothing_of_that_name()")
	old, err := os.ReadFile(a.logPath() + ".1")
	if err != nil || strings.Count(string(old), "nothing_of_that_name") < 50 {
		t.Errorf("the older log: %v, %d bytes", err, len(old))
	}
	now, err := os.ReadFile(a.logPath())
	if err != nil || len(now) > len(old) || !strings.Contains(string(now), "nothing_of_that_name") || now[0] == 0 {
		t.Errorf("the log in use: %v, %d bytes", err, len(now))
	}
}

// TestStartsWithFullLog: a server starts although its log cannot be shortened.
func TestStartsWithFullLog(t *testing.T) {
	was := maxLog
	maxLog = 1
	t.Cleanup(func() { maxLog = was })
	p := newPeers(t, "a")
	a := p.all["a"]
	if err := os.MkdirAll(filepath.Join(a.logPath()+".1", "in the way"), 0o755); err != nil {
		t.Fatal(err)
	}
	if _, err := a.Create(t.Context()); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the first one begins the log
		p.do("a", func(id uint64) cluster.Effect { return cluster.StartPrimary{ID: id} })
		p.do("a", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
	}
}
