package importdb_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func removeKeys(t *testing.T, nodes ...*clustertest.Node) {
	for _, n := range nodes {
		must(t, os.Remove(filepath.Join(n.StateDir(), "import-keys.json")))
	}
}

func TestCredentialsStayOutOfTheWAL(t *testing.T) {
	testenv.SkipUnlessLong(t)
	m := newMove(t, 0)
	m.expect(0, m.startArgs())
	m.awaitReady()
	segments, err := filepath.Glob(filepath.Join(m.Primary().DataDir(), "pg_wal", "0*"))
	must(t, err)
	hasState := false
	for _, file := range segments {
		contents := readFile(t, file)
		hasState = hasState || strings.Contains(contents, `"phase":"copying"`)
		if strings.Contains(contents, "s3cret") {
			t.Errorf("the password is in %s", file)
		}
	}
	if !hasState {
		t.Error("the WAL that was searched lacks the import's state")
	}

	next := m.Standbys()[0]
	removeKeys(t, next) // as on a member that has joined since
	m.Primary().MustRun("switchover", next.Name, "--yes")
	m.awaitReady()

	removeKeys(t, m.Nodes...)
	next.Exec("postgres", "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name LIKE 'holdfast_import%' AND pid <> pg_backend_pid()")
	m.await("the lost key", func(s pgimport.Status) bool { return strings.Contains(s.Error, "repeat `holdfast import start`") })
	m.expect(0, m.startArgs(), "already under way")
	m.awaitReady()
	m.expect(0, cutover)
	m.requireMoved("shop")
}

// Version 1.0 stored the password as it is.
func TestImportWithPlainCredentialsResumes(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t, 0)
	s.createImportRole()
	s.create("plain", oneTable)
	s.begin()
	n := s.Primary()
	password, err := json.Marshal(ownerPassword)
	must(t, err)
	n.Exec("postgres", "UPDATE holdfast_import.state SET document = jsonb_set(document::jsonb - 'sealed', '{source,password}', '"+string(password)+"')")
	n.Kill()
	removeKeys(t, n)
	n.Start()
	s.AwaitHealthy()
	s.awaitReady()
	s.onSource("INSERT INTO t VALUES (2)")
	s.finish()
	s.require("rows", s.onTarget("SELECT count(*) FROM t"), "2")
}
