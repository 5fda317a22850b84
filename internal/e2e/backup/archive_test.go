package backup

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func s3Flags(s3 *s3test.Server, endpoint string) []string {
	return []string{"--archive", s3.Options("pg").URL, "--archive-endpoint", endpoint, "--archive-credentials-file", s3.CredentialsFile}
}

func TestArchiveAddedToRunningCluster(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCluster(t, clustertest.Options{})
	c.Bootstrap()
	a := c.Nodes[0]
	c.wantText(a.MustRun("status"), "Warnings:", "no archive")
	c.wantText(a.Run("backup", "create").String(), "exit code 1", "set archive.url")

	c.add("archive", "url: file://"+filepath.Join(c.Dir, "archive"))
	c.reload()
	load := c.StartLoad()
	c.awaitBackupAfter("")
	var created struct{ ID, Node string }
	c.must(json.Unmarshal([]byte(c.Standbys()[0].MustRun("backup", "create", "--json")), &created))
	if created.Node == c.Primary().Name {
		t.Errorf("the primary took backup %s:\n%s", created.ID, c.log(c.Primary()))
	}
	c.wantText(a.MustRun("backup", "list"), "Restorable:", created.ID)
	c.wantText(a.MustRun("status"), "Archive: file://", "Backups: 2", "on the primary's data disk")
	_, metrics, err := c.Primary().Get("/metrics")
	c.must(err)
	c.wantText(metrics, "holdfast_archive_lag_seconds{", "holdfast_backup_last_timestamp_seconds{")

	a.MustRun("backup", "prune", "--keep", "1")
	if s := c.Await("the prune in status", func(s api.Status) bool { return s.Archive.Backups == 1 }); s.Archive.LastLoss != nil {
		t.Errorf("the prune is reported as a loss: %+v", s.Archive.LastLoss)
	}

	c.Primary().Kill()
	load.Verify()
	c.awaitArchived()
	c.checkRestore(load.Acks(), "--to-time", time.Now().Format(time.RFC3339Nano)) // after the last write
}

func TestBucketOutage(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s3 := s3test.Start(t)
	c := newCluster(t, clustertest.Options{InitFlags: s3Flags(s3, s3.Endpoint)})
	c.Bootstrap()
	load := c.StartLoad()
	first := c.awaitBackupAfter("").Archive.LastBackupID

	// The backlog survives a failover, and the rewind of the member that uploads it in the end.
	s3.Stop()
	began := time.Now()
	c.awaitAlarm("archive-failing", true)
	t.Logf("alarm after %s:\n%s", time.Since(began), c.Nodes[0].MustRun("status"))
	c.wantText(c.Nodes[0].Run("backup", "create").String(), "exit code 2", "WAL archiving is failing")
	load.AwaitWrites()
	c.fillSegments(3)
	c.recycleWAL()
	old := c.failOver()
	archived := c.AwaitHealthy().Archive.ArchivedLSN
	c.awaitTrue(old, "SELECT restart_lsn <= '"+archived.String()+"' FROM pg_replication_slots WHERE slot_name = 'holdfast_archive'")
	c.recycleWAL()
	old.MustRun("switchover", old.Name)
	s3.Resume(t)
	acks := load.Acks()
	c.awaitArchived()
	c.awaitAlarm("archive-failing", false)
	c.checkRestore(acks, "--backup", first)

	// Past the cap there is a gap and a new backup.
	c.AwaitHealthy()
	c.capSlots("64MB")
	c.reload()
	s3.Stop()
	c.fillSegments(20)
	c.recycleWAL()
	c.awaitAlarm("archive-gap", true)
	s3.Resume(t)
	if s := c.awaitBackupAfter(first); s.Archive.Gaps != 1 {
		t.Errorf("status reports %d gaps, want 1", s.Archive.Gaps)
	}
	c.awaitAlarm("archive-gap", false)
	c.wantText(old.MustRun("backup", "list"), "Gap from LSN")
	load.Verify()
	c.awaitArchived()
	c.checkRestore(load.Acks())
}

func TestIdleClusterRarelyUploads(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s3 := s3test.Start(t)
	target, _ := url.Parse(s3.Endpoint)
	var puts atomic.Int32
	proxy := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.Out.URL.Scheme, r.Out.URL.Host = target.Scheme, target.Host
		if r.In.Method == http.MethodPut {
			puts.Add(1)
		}
	}})
	t.Cleanup(proxy.Close)
	c := newCluster(t, clustertest.Options{InitFlags: s3Flags(s3, proxy.URL)})
	c.Bootstrap()
	c.awaitBackupAfter("")
	c.awaitArchived()
	before := puts.Load()
	time.Sleep(65 * time.Second)
	n := puts.Load() - before
	t.Logf("%d PUTs in 65 s", n)
	if n > 2 || before == 0 {
		t.Errorf("%d PUTs while idle, after %d before", n, before)
	}
}

func TestScheduleRetentionAndCopy(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCluster(t, clustertest.Options{Nodes: []string{"a"}})
	a, second := c.Nodes[0], filepath.Join(c.Dir, "copy")
	c.add("archive", "url: file://"+filepath.Join(c.Dir, "archive"), "backup_every: 4s", "verify_every: 1h", "verify_dir: "+a.Dir(), "keep: 2",
		"copy_to: {url: 'file://"+second+"', interval: 1s}")
	key, err := age.GenerateHybridIdentity()
	c.must(err)
	keyFile := filepath.Join(c.Dir, "age.key")
	c.must(os.WriteFile(keyFile, []byte(key.String()), 0o600))
	c.add("archive", "age_recipients: "+key.Recipient().String(), "age_identity_file: "+keyFile)
	c.Bootstrap()
	load := c.StartLoad()
	first := c.awaitBackupAfter("").Archive.LastBackupID
	pruned := c.awaitBackupAfter(first).Archive.LastBackupID
	c.awaitBackupAfter(c.awaitBackupAfter(pruned).Archive.LastBackupID)
	c.Await("two backups and the verified first one", func(s api.Status) bool {
		return s.Archive.Backups == 3 && !s.Archive.LastVerified.IsZero()
	})
	load.Verify()
	c.awaitArchived()
	now := time.Now()
	c.Await("the copy", func(s api.Status) bool {
		_, err := os.Stat(filepath.Join(second, clustertest.Name, "base", pruned, "backup.info"))
		_, kept := os.Stat(filepath.Join(second, clustertest.Name, "base", first, "backup.info"))
		return s.Archive.LastCopy.After(now) && os.IsNotExist(err) && kept == nil
	})

	a.EditConfig(func(text string) string { before, _, _ := strings.Cut(text, "\narchive:"); return before })
	c.reload()
	c.awaitTrue(a, "SELECT count(*) = 0 FROM pg_replication_slots")
	c.checkRestore(load.Acks(), "--from", filepath.Join(second, clustertest.Name), "--pg-bin", c.BinDir, "--age-identity-file", keyFile)
}

func TestSeedAndDisasterRecovery(t *testing.T) {
	testenv.SkipUnlessLong(t)
	dir := t.TempDir()
	c := newCluster(t, clustertest.Options{InitFlags: []string{"--archive", dir}})
	c.Bootstrap()
	load := c.StartLoad()
	id := c.awaitBackupAfter("").Archive.LastBackupID
	c.failOver() // so that the seed crosses a timeline
	c.fillSegments(1)
	c.awaitArchived()
	join := func(name, attributes, wantLog string) {
		n := c.AddNode(name)
		c.StartJoin(name + attributes)
		c.awaitTrue(n, "SELECT pg_last_wal_replay_lsn() > '"+c.Primary().Exec("postgres", "SELECT pg_current_wal_lsn()")+"'")
		c.wantText(c.log(n), wantLog)
		if strings.Count(c.log(n), "clone the data directory") != 1 {
			t.Errorf("%s was not built at the first attempt:\n%s", name, c.log(n))
		}
	}
	join("d", ",reader", "seeded the data directory from the archive")
	tar := filepath.Join(dir, clustertest.Name, "base", id, "data.tar.zst")
	c.must(os.Rename(tar, filepath.Join(dir, "hidden")))
	join("e", "", "cloning the primary instead")
	c.must(os.Rename(filepath.Join(dir, "hidden"), tar))
	load.Verify()
	c.awaitArchived()
	for _, n := range c.Nodes {
		n.Kill()
	}

	other := newCluster(t, clustertest.Options{InitFlags: []string{"--archive", dir}})
	c.wantText(other.Nodes[0].Run("node", "--check").String(), "exit code 4", "belongs to another cluster")

	c = newCluster(t, clustertest.Options{InitFlags: []string{"--from-archive", filepath.Join(dir, clustertest.Name), "--archive", filepath.Join(dir, "new")}})
	for _, n := range c.Nodes {
		n.MustRun("node", "--check")
		n.Start()
	}
	c.awaitBackupAfter("")
	c.failOver()
	c.checkLedger(c.Primary().AppDSN(), load.Acks())
	c.awaitArchived()
	c.checkRestore(load.Acks())
}
