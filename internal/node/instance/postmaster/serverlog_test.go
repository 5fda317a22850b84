package postmaster_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
)

// TestLogIsShortened: the server's log does not grow without bounds while it runs.
func TestLogIsShortened(t *testing.T) {
	p := instancetest.NewPeers(t, "a")
	p.Begin("a")
	a := p.All["a"]
	postmaster.SetMaxLog(t, 1000)
	for range 50 {
		_ = a.Sessions.Exec(t.Context(), "SELECT nothing_of_that_name()")
	}
	if err := a.ServerLog.Rotate(); err != nil {
		t.Fatal(err)
	}
	_ = a.Sessions.Exec(t.Context(), "SELECT nothing_of_that_name()")
	old, err := os.ReadFile(a.Env.LogPath() + ".1")
	if err != nil || strings.Count(string(old), "nothing_of_that_name") < 50 {
		t.Errorf("the older log: %v, %d bytes", err, len(old))
	}
	now, err := os.ReadFile(a.Env.LogPath())
	if err != nil || len(now) > len(old) || !strings.Contains(string(now), "nothing_of_that_name") || now[0] == 0 {
		t.Errorf("the log in use: %v, %d bytes", err, len(now))
	}
}

// TestStartsWithFullLog: a server starts although its log cannot be shortened.
func TestStartsWithFullLog(t *testing.T) {
	postmaster.SetMaxLog(t, 1)
	p := instancetest.NewPeers(t, "a")
	a := p.All["a"]
	if err := os.MkdirAll(filepath.Join(a.Env.LogPath()+".1", "in the way"), 0o755); err != nil {
		t.Fatal(err)
	}
	if _, err := a.Create(t.Context()); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the first one begins the log
		p.Do("a", func(id uint64) cluster.Effect { return cluster.StartPrimary{ID: id} })
		p.Do("a", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
	}
}
