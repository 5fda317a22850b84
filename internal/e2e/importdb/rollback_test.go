package importdb_test

import (
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// An import that resumed after a rollback would look for a slot and a source that are gone.
func TestNoRollbackIntoAnImport(t *testing.T) {
	testenv.SkipUnlessLong(t)
	m := newMoveInto(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: []string{"--archive", t.TempDir()}}, 0)
	m.Primary().MustRun("backup", "create")
	mark := func() (target string) {
		target = "--to-time=" + time.Now().Format(time.RFC3339Nano)
		m.Primary().Exec("postgres", "SELECT pg_logical_emit_message(true, 'test', 'a later commit')")
		return target
	}
	refuses := func(target, text string) {
		t.Helper()
		if r := m.Primary().Run("cluster", "rollback", target, "--yes"); r.Code == 0 || !strings.Contains(r.Stderr, text) {
			t.Fatalf("want a refusal with %q, got %s", text, r)
		}
	}
	before := mark()
	m.expect(0, m.startArgs())
	m.awaitReady()
	during := mark()
	refuses(before, "an import is in progress")

	m.expect(0, cutover)
	m.requireMoved("shop")
	after := mark()
	refuses(during, "an import was in progress at that time")
	m.requireMoved("shop")

	m.Primary().Exec("shop", "DELETE FROM ledger")
	m.Primary().MustRun("cluster", "rollback", after, "--yes")
	m.AwaitHealthy()
	m.load.Acks().Require(t, strings.Fields(mustQuery(t, m.Primary().SuperuserDSN("shop"), "SELECT id FROM ledger")))
}
