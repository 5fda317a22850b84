package backup

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestNextAgentRemovesAnInterruptedVerification(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCluster(t, clustertest.Options{Nodes: []string{"a"}})
	a := c.Nodes[0]
	c.add("archive", "url: file://"+filepath.Join(c.Dir, "archive"), "backup_every: 2s", "verify_every: 1s", "verify_dir: "+a.Dir())
	c.Bootstrap()
	copies := func() int {
		files, _ := filepath.Glob(filepath.Join(a.Dir(), "holdfast-verify-*", "*", "data"))
		return len(files)
	}
	c.Await("an interrupted verification", func(api.Status) bool {
		if copies() == 0 {
			return false
		}
		a.StopAgent()
		left := copies() > 0
		if left { // as on a member that is not asked again
			a.EditConfig(strings.NewReplacer("verify_every: 1s", "verify_every: off").Replace)
		}
		a.Start()
		return left
	})
	c.Await("its removal", func(api.Status) bool { return copies() == 0 })
}

// The only member verifies and backs up at the same time. Its scratch server is frozen.
func TestBackupsGoOnBesideAVerificationThatHangs(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCluster(t, clustertest.Options{Nodes: []string{"a"}})
	a := c.Nodes[0]
	c.add("archive", "url: file://"+filepath.Join(c.Dir, "archive"), "backup_every: 2s", "verify_every: 1s", "verify_dir: "+a.Dir(), "keep: 1")
	c.Bootstrap()
	var frozen int
	c.Eventually("a scratch server", func() error {
		files, _ := filepath.Glob(filepath.Join(a.Dir(), "holdfast-verify-*", "*", "data", "postmaster.pid"))
		if len(files) == 0 {
			return os.ErrNotExist
		}
		text, _ := os.ReadFile(files[0])
		pid, _, _ := strings.Cut(string(text), "\n")
		if frozen, _ = strconv.Atoi(pid); frozen <= 0 { // it is negative in single-user mode
			return os.ErrNotExist
		}
		return syscall.Kill(frozen, syscall.SIGSTOP)
	})
	t.Cleanup(func() { _ = syscall.Kill(frozen, syscall.SIGCONT) })
	s := c.awaitBackupAfter("")
	verified := s.Archive.LastVerified
	for range 2 {
		s = c.awaitBackupAfter(s.Archive.LastBackupID)
	}
	if !s.Archive.LastVerified.Equal(verified) {
		t.Fatalf("the verification did not hang: %+v", s.Archive)
	}
	c.must(syscall.Kill(frozen, syscall.SIGCONT))
	c.Await("the verification", func(s api.Status) bool { return s.Archive.LastVerified.After(verified) })
	if log := c.log(a); strings.Contains(log, "archive job failed") {
		t.Errorf("a job failed:\n%s", log)
	}
}

func TestClusterWorksUnderEverySetting(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, high := range map[string]bool{"low": false, "high": true} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, clustertest.Options{InitFlags: []string{"--archive", t.TempDir()}})
			c.Bootstrap()
			c.awaitBackupAfter("")
			primary, standby := c.Primary(), c.Standbys()[0]
			var statements []string
			for setting := range strings.SplitSeq(primary.Exec("postgres", pgtest.HostileSettingsSQL(high)), "\n") {
				if !strings.Contains(setting, "_preload_libraries") { // a missing one rightly raises an alarm
					statements = append(statements, "DO $$BEGIN ALTER ROLE ALL SET "+setting+"; EXCEPTION WHEN others THEN END$$")
				}
			}
			primary.Exec("postgres", statements...)
			primary.MustRun("backup", "create")
			primary.MustRun("backup", "create", "--incremental")
			primary.MustRun("backup", "verify", "--pg-bin", c.BinDir)
			primary.MustRun("pages", "check")
			primary.MustRun("switchover", standby.Name)
			primary.MustRun("reinit", primary.Name)
			c.Await("a failover to be ready", func(s api.Status) bool { return s.FailoverReady })
			for _, n := range c.Nodes {
				if log := c.log(n); strings.Contains(log, "archive job failed") {
					t.Errorf("a job failed on %s:\n%s", n.Name, log)
				}
			}
		})
	}
}
