package backup

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

type createdBackup struct {
	archive.Backup
	Node string
}

func (c fixture) createBackup(flags ...string) (b createdBackup) {
	c.t.Helper()
	c.must(json.Unmarshal([]byte(c.Primary().MustRun(append([]string{"backup", "create", "--json"}, flags...)...)), &b))
	return b
}

// Members have only the public key. The copy follows, and is pruned by whole chains.
func TestIncrementalSchedule(t *testing.T) {
	testenv.SkipUnlessLong(t)
	key, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	c := newPatientCluster(t, clustertest.Options{Nodes: []string{"a"},
		InitFlags: []string{"--archive", t.TempDir(), "--archive-full-every", "30s", "--archive-age-recipient", key.Recipient().String()}})
	keyFile, second := filepath.Join(c.Dir, "age.key"), filepath.Join(c.Dir, "copy")
	c.must(os.WriteFile(keyFile, []byte(key.String()), 0o600))
	c.add("archive", "backup_every: 4s", "keep: 1", "copy_to: {url: 'file://"+second+"', interval: 1s}")
	c.Bootstrap()
	load, kinds, last := c.StartLoad(), "", ""
	for strings.Count(kinds, "F") < 2 || strings.HasSuffix(kinds, "F") {
		if last = c.awaitBackupAfter(last).Archive.LastBackupID; strings.HasSuffix(last, "I") {
			kinds += "i"
		} else {
			kinds += "F"
		}
		if len(kinds) > 12 || strings.Contains(kinds, "FF") {
			t.Fatalf("the backups were %s", kinds)
		}
	}
	c.wantText(c.Primary().MustRun("status"), "last full")
	load.Verify()
	c.awaitArchived()
	now := time.Now()
	c.Await("a copy with one chain", func(s api.Status) bool {
		full, _ := filepath.Glob(filepath.Join(second, clustertest.Name, "base", "*", "backup.info"))
		return s.Archive.LastCopy.After(now) && len(full) == 1
	})
	c.Nodes[0].Kill()
	from := []string{"--from", filepath.Join(second, clustertest.Name), "--age-identity-file", keyFile}
	c.must(c.restoreElsewhere(from, hasWrites(load.Acks())))
}

func TestChainOnACluster(t *testing.T) {
	testenv.SkipUnlessLong(t)
	dir := t.TempDir()
	c := newPatientCluster(t, clustertest.Options{InitFlags: []string{"--archive", dir}})
	c.add("archive", "check_every: 1s")
	c.Bootstrap()
	load, full := c.StartLoad(), c.awaitBackupAfter("").Archive.LastBackupID
	c.failOver()
	first, second := c.createBackup("--incremental"), c.createBackup("--incremental")
	if first.Parent != full || second.Parent != first.ID || second.Node != first.Node {
		t.Fatalf("after %s came %+v and %+v", full, first, second)
	}
	n := c.AddNode("d")
	c.StartJoin("d,reader")
	c.awaitTrue(n, "SELECT pg_last_wal_replay_lsn() > '"+c.Primary().Exec("postgres", "SELECT pg_current_wal_lsn()")+"'")
	c.wantText(c.log(n), "seeded the data directory from the archive")

	c.must(os.Remove(filepath.Join(dir, clustertest.Name, "base", full, "data.tar.zst")))
	repaired := c.awaitBackupAfter(second.ID).Archive.LastBackupID
	c.awaitNoAlarm()
	if strings.HasSuffix(repaired, "I") {
		t.Errorf("backup %s builds on a broken chain", repaired)
	}
	if b := c.createBackup(); b.Incremental() {
		t.Errorf("backup %s is not full", b.ID)
	}
	load.Verify()
	c.awaitArchived()
	c.checkRestore(load.Acks())
}
