package dba

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// withNodeSetting adds a line to postgres.settings in node.yaml.
func withNodeSetting(n *clustertest.Node, line string) (undo func()) {
	var before string
	n.EditConfig(func(text string) string {
		before = text
		if !strings.Contains(text, "\n  settings:\n") {
			text = strings.Replace(text, "\npostgres:\n", "\npostgres:\n  settings:\n", 1)
		}
		return strings.Replace(text, "\n  settings:\n", "\n  settings:\n    "+line+"\n", 1)
	})
	return func() { n.EditConfig(func(string) string { return before }) }
}

// TestSettingThatFailsOnlyAtStartup brings in a setting that a reload accepts, by every way there is.
func TestSettingThatFailsOnlyAtStartup(t *testing.T) {
	testenv.SkipUnlessLong(t)
	const why = "must be at least twice"
	d := startDrill(t)
	primary, standby := d.Primary(), d.Standbys()[0]
	d.expectFailure(primary, why, "config", "set", "max_wal_size=16")

	primary.Exec("postgres", "ALTER SYSTEM SET max_wal_size = 16")
	d.awaitNotReady(primary.Name + " could not restart")
	d.expectFailure(primary, why, "restart")
	d.expectFailure(primary, why, "node", "--check")
	primary.Exec("postgres", "ALTER SYSTEM RESET max_wal_size")
	d.awaitReady()

	d.must(os.WriteFile(filepath.Join(standby.DataDir(), "extra.conf"), []byte("min_wal_size = 2\n"), 0o644))
	undo := d.appendLine(filepath.Join(standby.DataDir(), "postgresql.conf"), "include 'extra.conf'")
	d.awaitNotReady(why)
	undo()
	d.awaitReady()

	undo = withNodeSetting(standby, "max_wal_size: 16")
	d.expectFailure(standby, why, "config", "reload")
	d.awaitNotReady("node.yaml would fail")
	undo()
	d.awaitReady()

	primary.MustRun("config", "set", "wal_level=logical")
	primary.MustRun("restart")
	d.Primary().Exec("app", "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')")
	d.expectFailure(primary, "slot cdc exists", "config", "unset", "wal_level")
	d.load.Verify()
}

// TestUndoSettingsWhilePostgresIsDown stores two settings that were valid, takes away the files that
// they need, and cuts the power everywhere.
func TestUndoSettingsWhilePostgresIsDown(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d := startDrill(t)
	library := filepath.Join(d.Dir, "extra.so")
	libraries, _ := filepath.Glob(filepath.Join(d.BinDir, "../lib*/auto_explain.so"))
	nested, _ := filepath.Glob(filepath.Join(d.BinDir, "../lib*/*/auto_explain.so"))
	if libraries = append(libraries, nested...); len(libraries) == 0 {
		t.Fatal("auto_explain.so is not installed")
	}
	d.must(os.Symlink(libraries[0], library))
	d.must(os.Symlink(libraries[0], library+".2"))
	n := d.Primary()
	n.MustRun("config", "set", "shared_preload_libraries="+library, "session_preload_libraries="+library+".2")
	d.must(os.Remove(library))
	d.awaitNotReady("not installed")

	for _, n := range d.Nodes {
		n.Kill()
	}
	d.must(os.Remove(library + ".2"))
	for _, n := range d.Nodes {
		n.Start()
	}
	for _, n := range d.Nodes {
		d.awaitAlarm(n, "config-invalid", "not installed")
	}
	n.MustRun("config", "unset", "session_preload_libraries")
	n.MustRun("config", "unset", "shared_preload_libraries")
	d.awaitReady()
	d.load.Verify()
}
