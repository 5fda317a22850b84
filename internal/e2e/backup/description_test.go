package backup

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/description"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// copyOfLibrary returns a library that Postgres can load until the test removes it.
func (c fixture) copyOfLibrary() string {
	c.t.Helper()
	dir, err := exec.Command(filepath.Join(c.BinDir, "pg_config"), "--pkglibdir").Output()
	c.must(err)
	code, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(dir)), "auto_explain.so"))
	c.must(err)
	path := filepath.Join(c.Dir, "only_here.so")
	c.must(os.WriteFile(path, code, 0o755))
	return path
}

func (c fixture) awaitDescription(archiveDir string, ok func(description.Description) bool) (d description.Description) {
	c.t.Helper()
	var from config.FromArchive
	from.URL = "file://" + archiveDir
	c.Eventually("the description", func() (err error) {
		d, err = backup.SourceDescription(c.t.Context(), from)
		if err == nil && !ok(d) {
			err = fmt.Errorf("it is %s", d.Encode())
		}
		return err
	})
	return d
}

func TestRecoveredClusterKeepsItsConfiguration(t *testing.T) {
	testenv.SkipUnlessLong(t)
	dir := t.TempDir()
	from := filepath.Join(dir, clustertest.Name)
	old := newCluster(t, clustertest.Options{InitFlags: []string{"--archive", dir, "--profile", "patient"}})
	old.add("archive", "keep: 5", "backup_at: '02:30'")
	old.add("postgres", "settings: {lock_timeout: 77s}")
	old.Bootstrap()
	old.awaitBackupAfter("")
	a, library := old.Primary(), old.copyOfLibrary()
	a.Exec(clustertest.AppUser, "CREATE EXTENSION pg_trgm")
	a.MustRun("cluster", "set", "--mode", "required")
	old.IssueProxy("web", "--role", clustertest.AppUser)
	subnetRule := "host all app " + strings.TrimSuffix(old.Nodes[0].Host, "1") + "0/24 scram-sha-256"
	a.MustRun("config", "set", "work_mem=17MB", "max_connections=123", "session_preload_libraries="+library,
		"--hba", "host all staff 192.0.2.0/24 ldap ldapserver=127.0.0.1 ldapbasedn=dc=x ldapbinddn=cn=x ldapbindpasswd=hunter2",
		"--hba", subnetRule, "--hba", "host postgres app all reject")
	old.awaitArchived()
	complete := func(d description.Description) bool {
		return len(d.HBA) == 2 && slices.Contains(d.Extensions.InUse, "pg_trgm")
	}
	if stored := string(old.awaitDescription(from, complete).Encode()); strings.Contains(stored, "hunter2") || strings.Contains(strings.ToLower(stored), "hash") {
		t.Errorf("the description has a secret: %s", stored)
	}
	old.must(os.RemoveAll(filepath.Join(from, "holdfast", "settings")))
	old.awaitDescription(from, complete)
	copied := filepath.Join(t.TempDir(), clustertest.Name)
	a.MustRun("backup", "copy", "--to", "file://"+copied)
	old.kill(old.Nodes...)
	old.must(os.Remove(library))

	c := newCluster(t, clustertest.Options{InitFlags: []string{"--from-archive", copied, "--archive", filepath.Join(dir, "new")}})
	a = c.Nodes[0]
	text, err := os.ReadFile(a.ConfigFile())
	c.must(err)
	c.wantText(string(text), "profile: patient", "mode: required", "keep: 5", "02:30", "lock_timeout")
	for _, n := range c.Nodes { // as with the chart, or an init that could not read the archive
		n.EditConfig(strings.NewReplacer("keep: 5", "keep: 3", `lock_timeout: "77s"`, "").Replace)
		n.Start()
	}
	if s := c.AwaitHealthy(); s.Mode != "required" {
		t.Errorf("the mode is %s", s.Mode)
	}
	c.wantText(a.MustRun("config", "list"), subnetRule, "host all app "+strings.TrimSuffix(a.Host, "1")+"0/24 scram-sha-256", "host postgres app all reject")
	for _, n := range c.Nodes {
		c.awaitTrue(n, `SELECT count(*) = 2 FROM pg_settings WHERE sourcefile LIKE '%holdfast.conf' AND NOT pending_restart
			AND (name, setting) IN (('work_mem', '17408'), ('max_connections', '123'))`)
	}
	load := c.StartLoad() // the missing library keeps no client out
	load.Verify()

	c.awaitAlarm("restore-differs", true)
	report, err := os.ReadFile(filepath.Join(a.StateDir(), "restore-differences.txt"))
	c.must(err)
	t.Logf("%s\n%s", a.MustRun("status"), report)
	c.wantText(string(report), "archive.keep", "session_preload_libraries", "only_here", "host all staff 192.0.2.0/24 ldap", "holdfast proxy issue web --role app")
	for _, unwanted := range []string{"hunter2", "work_mem", "profile", "backup_at", "lock_timeout"} {
		if strings.Contains(string(report), unwanted) {
			t.Errorf("the report mentions %s", unwanted)
		}
	}
	a.StopAgent()
	a.Start()
	c.awaitAlarm("restore-differs", true)
	c.wantText(c.Nodes[1].MustRun("acknowledge", "restore-differs"), "archive.keep")
	c.awaitAlarm("restore-differs", false)

	c.Primary().MustRun("config", "unset", "work_mem") // the restored postgresql.conf must not bring it back
	for _, n := range c.Nodes {
		c.awaitTrue(n, "SELECT current_setting('work_mem') = '4MB' AND current_setting('lock_timeout') = '77s'")
	}
}
