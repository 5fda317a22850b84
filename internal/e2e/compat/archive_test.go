package compat

import (
	"encoding/json"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// An upgraded cluster continues its archive without a new backup, and a release since 1.1 still reads it.
func TestArchiveAcrossAnUpgrade(t *testing.T) {
	testenv.SkipUnlessLong(t)
	released.EachWith(t, "archives", testArchiveAcrossAnUpgrade)
}

func testArchiveAcrossAnUpgrade(t *testing.T, from released.Release) {
	old, current := buildReleased(t, from), testbin.Build(t)
	c := clustertest.Start(t, clustertest.Options{Binary: old, InitFlags: []string{"--archive", t.TempDir(), "--profile", "patient"}})
	first := c.Await("a backup", func(s api.Status) bool { return s.Archive.Backups == 1 }).Archive.LastBackupID
	load, readers := c.StartLoad(), []string{current}
	if from.Before(released.V1_1) {
		upgradeStopped(t, c)
		c.AwaitHealthy()
	} else {
		readers = append(readers, old)
		former := c.Primary()
		for _, n := range append(c.Standbys(), former) {
			if n == former {
				switchover(c, c.Standbys()[0])
			}
			upgradeAgent(t, n)
			c.AwaitHealthy()
		}
	}
	load.Verify()
	primary := c.Primary()
	end, err := wal.ParseLSN(primary.Exec("postgres", "SELECT pg_switch_wal()", "SELECT pg_logical_emit_message(true, 'test', '')"))
	if err != nil {
		t.Fatal(err)
	}
	c.Await("a complete archive without alarms", func(s api.Status) bool {
		for _, m := range s.Members {
			if len(testenv.OwnAlarms(m.Alarms)) > 0 {
				return false
			}
		}
		return s.Archive.StoredLSN >= end && s.Archive.LastBackupID == first
	})
	want, dir := primary.Exec(clustertest.AppUser, "SELECT count(*) FROM public.ledger"), "--dir="+filepath.Join(primary.Dir(), "branches")
	for _, primary.Binary = range readers {
		primary.MustRun("backup", "verify", "--checksums-only")
		var b struct{ DSN string }
		if err := json.Unmarshal([]byte(primary.MustRun("branch", "create", "check", "--json", dir)), &b); err != nil {
			t.Fatal(err)
		}
		got, err := exec.Command(filepath.Join(c.BinDir, "psql"), "-XAtc", "SELECT count(*) FROM public.ledger", b.DSN+"&dbname="+clustertest.AppUser).CombinedOutput()
		primary.MustRun("branch", "drop", "check", dir)
		if strings.TrimSpace(string(got)) != want {
			t.Errorf("%s restored %s rows of %s: %v", primary.Binary, got, want, err)
		}
	}
}
