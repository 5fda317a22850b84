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

// An upgraded cluster continues its archive without a new backup, and the release still reads it.
func TestArchiveAcrossAnUpgrade(t *testing.T) {
	testenv.SkipUnlessLong(t)
	released.EachWith(t, "archives", testArchiveAcrossAnUpgrade)
}

func testArchiveAcrossAnUpgrade(t *testing.T, from released.Release) {
	old, current := buildReleased(t, from), testbin.Build(t)
	c := clustertest.Start(t, clustertest.Options{Binary: old, InitFlags: []string{"--archive", t.TempDir(), "--profile", "patient"}})
	first := c.Await("a backup", func(s api.Status) bool { return s.Archive.Backups == 1 }).Archive.LastBackupID
	load, primary := c.StartLoad(), c.Primary()
	for _, n := range append(c.Standbys(), primary) {
		if n == primary {
			n.MustRun("switchover")
		}
		n.StopAgent()
		n.Binary = current
		n.Start()
		c.AwaitHealthy()
		// A leader of daba46d loses its next write to a restarted follower, and repeats it only after
		// 10 s with this profile. These writes find the dead connection while the other one is sound.
		primary.MustRun("pause")
		primary.MustRun("resume")
	}
	load.Verify()
	primary = c.Primary()
	end, err := wal.ParseLSN(primary.Exec("postgres", "SELECT pg_switch_wal()", "SELECT pg_logical_emit_message(true, 'test', '')"))
	if err != nil {
		t.Fatal(err)
	}
	c.Await("a complete archive without alarms", func(s api.Status) bool {
		for _, m := range s.Members {
			if len(m.Alarms) > 0 {
				return false
			}
		}
		return s.Archive.StoredLSN >= end && s.Archive.LastBackupID == first
	})
	want, dir := primary.Exec(clustertest.AppUser, "SELECT count(*) FROM public.ledger"), "--dir="+filepath.Join(primary.Dir(), "branches")
	for _, primary.Binary = range []string{old, current} {
		primary.MustRun("backup", "verify", "--checksums-only")
		var b struct{ DSN string }
		if err := json.Unmarshal([]byte(primary.MustRun("branch", "create", "check", "--json", dir)), &b); err != nil {
			t.Fatal(err)
		}
		got, err := exec.Command(filepath.Join(c.BinDir, "psql"), "-XAtc", "SELECT count(*) FROM public.ledger", b.DSN+"&dbname="+clustertest.AppUser).CombinedOutput()
		if primary.MustRun("branch", "drop", "check", dir); strings.TrimSpace(string(got)) != want {
			t.Errorf("%s restored %s rows of %s: %v", primary.Binary, got, want, err)
		}
	}
}
