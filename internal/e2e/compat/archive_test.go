package compat

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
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
		primary.MustRun("branch", "drop", "check", dir)
		if strings.TrimSpace(string(got)) != want {
			t.Errorf("%s restored %s rows of %s: %v", primary.Binary, got, want, err)
		}
	}
}

// The first three releases know no incremental backups. Whatever one of them prunes or copies, a
// backup that either version lists as restorable restores.
func TestReleasesPruneAnArchiveWithIncrements(t *testing.T) {
	testenv.SkipUnlessLong(t)
	dir, current := t.TempDir(), testbin.Build(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: []string{"--archive", dir, "--profile", "patient"}})
	ids, n := []string{c.Await("a backup", func(s api.Status) bool { return s.Archive.Backups == 1 }).Archive.LastBackupID}, c.Primary()
	for _, flag := range []string{"--incremental", "--incremental=false", "--incremental"} {
		n.Exec("postgres", "SELECT pg_logical_emit_message(true, 'test', '')", "SELECT pg_switch_wal()")
		var b listedBackup
		must(t, json.Unmarshal([]byte(n.MustRun("backup", "create", flag, "--json")), &b))
		ids = append(ids, b.ID)
	}
	n.MustRun("cluster", "stop")
	n.Kill()
	released.EachWith(t, "archives", func(t *testing.T, from released.Release) {
		if !from.Before(released.Fourth) {
			testenv.SkipNotApplicable(t, "this release knows incremental backups")
		}
		old := buildReleased(t, from)
		for _, pin := range []string{ids[0], ids[1]} { // the first loses the increment's WAL, the second its parent
			a := archiveCopy{t, filepath.Join(t.TempDir(), clustertest.Name), c.BinDir, c.Dir}
			must(t, os.CopyFS(a.dir, os.DirFS(filepath.Join(dir, clustertest.Name))))
			a.run(current, "backup", "pin", pin)
			a.run(old, "backup", "verify", "--checksums-only")
			a.run(old, "backup", "prune", "--keep", "1")
			want := []string{ids[0], ids[2], ids[3]}
			if pin == ids[1] {
				want = want[1:]
			}
			a.wantRestorable(current, want)
			a.wantRestorable(old, want[:len(want)-1])
			copied := archiveCopy{t, filepath.Join(t.TempDir(), clustertest.Name), c.BinDir, c.Dir}
			a.run(old, "backup", "copy", "--to", copied.dir)
			if got := copied.restorable(current); len(got) != len(want)-1 {
				t.Errorf("the release's copy has %v", got)
			}
		}
	})
}

type archiveCopy struct {
	t                    *testing.T
	dir, binDir, scratch string
}

func (a archiveCopy) run(binary string, args ...string) []byte {
	a.t.Helper()
	var stderr strings.Builder
	cmd := exec.Command(binary, append(args, "--from", a.dir)...)
	cmd.Stderr, cmd.Env = &stderr, append(os.Environ(), "HOLDFAST_CONFIG="+os.DevNull, "HOLDFAST_PG_BINDIR="+a.binDir)
	out, err := cmd.Output()
	if err != nil {
		a.t.Fatalf("%s %v: %v\n%s%s", binary, args, err, out, &stderr)
	}
	return out
}

type listedBackup struct {
	ID         string
	Restorable bool
	EndLSN     string `json:"end_lsn"`
}

func (a archiveCopy) restorable(binary string) []listedBackup {
	var listing struct{ Backups []listedBackup }
	must(a.t, json.Unmarshal(a.run(binary, "backup", "list", "--json"), &listing))
	return slices.DeleteFunc(listing.Backups, func(b listedBackup) bool { return !b.Restorable })
}

func (a archiveCopy) wantRestorable(binary string, want []string) {
	a.t.Helper()
	var got []string
	for _, b := range a.restorable(binary) {
		got = append(got, b.ID)
		target := filepath.Join(a.scratch, "restored")
		a.run(binary, "restore", "--backup", b.ID, "--to-lsn", b.EndLSN, "--to", target)
		must(a.t, os.RemoveAll(target))
	}
	if !slices.Equal(got, want) {
		a.t.Errorf("%s lists %v as restorable, want %v", binary, got, want)
	}
}
