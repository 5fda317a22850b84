package dba

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestStatusNamesAKilledBackend(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := startScenario(t, clustertest.Options{})
	p := s.Primary()
	conn, err := pgconn.Connect(t.Context(), p.AppDSN())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(t.Context()) }()
	conn.Exec(t.Context(), "SELECT pg_sleep(60), 'secret'")
	s.awaitTrue(p, "SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
	if err := syscall.Kill(int(conn.PID()), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	st := s.Await("the crash", func(st api.Status) bool {
		return st.Open && slices.ContainsFunc(st.Members, func(m api.Member) bool { return m.Crash != nil })
	})
	for _, m := range st.Members {
		if (m.Crash != nil) != (m.Node == p.Name) {
			t.Errorf("%s reports %+v", m.Node, m.Crash)
		} else if m.Crash != nil && (!strings.Contains(m.Crash.Text, "SIGKILL") || strings.Contains(m.Crash.Text, "secret")) {
			t.Errorf("the crash reads %q", m.Crash.Text)
		}
	}
}

func TestStatusShowsSavedWAL(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := startScenario(t, clustertest.Options{})
	old := s.Primary()
	dir := filepath.Join(old.StateDir(), "aside")
	hasSavedWAL := func(st api.Status) bool {
		return slices.ContainsFunc(st.Members, func(m api.Member) bool { return m.SavedWAL.Path == dir && m.SavedWAL.Bytes >= 16<<20 })
	}
	s.failOverAndRewind()
	s.Await("the saved WAL", hasSavedWAL)
	if text := s.Primary().MustRun("status"); !strings.Contains(text, "rewind or rebuild in "+dir) || !strings.Contains(text, "you can remove") {
		t.Errorf("status:\n%s", text)
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	s.Await("its removal", func(st api.Status) bool { return !hasSavedWAL(st) })
	s.switchTo(old)
}
