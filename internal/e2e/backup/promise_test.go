package backup

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// share is a directory archive that each node reaches through its own mount point.
type share struct {
	fixture
	dir  string
	load *clustertest.Load
}

// newShare starts a cluster. The nodes see the share, unless they are named.
func newShare(t *testing.T, o clustertest.Options, unmounted ...string) share {
	testenv.SkipUnlessLong(t)
	c := share{fixture: newPatientCluster(t, o)}
	c.dir = filepath.Join(c.Dir, "share")
	path := filepath.Join(c.Dir, "mnt")
	c.must(os.Mkdir(c.dir, 0o755))
	c.add("archive", "url: file://"+filepath.Join(path, "archive"), "check_every: 1s")
	for _, n := range c.Nodes {
		if !c.ownDisk(n, path) {
			t.Skip("needs the right to mount")
		}
		c.mount(n, !slices.Contains(unmounted, n.Name))
	}
	c.Bootstrap()
	c.load = c.StartLoad()
	c.awaitBackupAfter("")
	return c
}

// mount makes a node's archive path lead to the share, or to a directory of its own.
func (c share) mount(n *clustertest.Node, mounted bool) {
	link, target := filepath.Join(n.Dir(), "disk", "archive"), c.dir
	if !mounted {
		target = filepath.Join(n.Dir(), "local")
		c.must(os.MkdirAll(target, 0o755))
	}
	c.must(os.Symlink(target, link+".new"))
	c.must(os.Rename(link+".new", link))
}

func (c share) path(key string) string { return filepath.Join(c.dir, clustertest.Name, key) }

// checkPromise waits until no alarm is up, and restores from the share.
func (c share) checkPromise(facts ...fact) {
	c.t.Helper()
	acks := c.load.Acks()
	c.awaitArchived()
	c.awaitNoAlarm()
	c.must(c.restoreElsewhere([]string{"--from", c.path("")}, append(facts, hasWrites(acks))...))
}

func TestUnmountedShare(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newShare(t, clustertest.Options{}, "b")
	a, b := c.Node("a"), c.Node("b")
	c.awaitAlarmText("archive-not-shared on b")
	b.StopAgent() // it must not depend on what it remembers
	b.Start()
	c.AwaitHealthy()
	a.MustRun("switchover", "b")
	c.awaitAlarmText("sees the cluster's archive there")
	c.wantText(b.Run("backup", "create", "--new-archive").String(), "exit code 2", "mount the same storage")
	if left, _ := os.ReadDir(filepath.Join(b.Dir(), "local")); len(left) > 0 {
		t.Errorf("b wrote to its local directory: %v", left)
	}
	c.mount(b, true)
	c.checkPromise()

	// The mount point hides an old copy of the archive.
	c.must(exec.CommandContext(t.Context(), "cp", "-a", c.path("")+"/.", filepath.Join(b.Dir(), "local", clustertest.Name)).Run())
	c.mount(b, false)
	c.awaitAlarmText("does not see the WAL that b stored")
	c.mount(b, true)
	c.load.AwaitWrites()
	c.Eventually("the share to be complete", func() error {
		return c.restoreElsewhere([]string{"--from", c.path("")}, hasWrites(c.load.Acks()[:len(c.load.Acks())-10]))
	})

	// The share is replaced by an empty one.
	c.must(os.Rename(c.path(""), filepath.Join(c.Dir, "lost")))
	c.awaitAlarmText("--new-archive")
	b.MustRun("backup", "create", "--new-archive")
	c.checkPromise()
}

func TestPlannedStop(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newShare(t, clustertest.Options{})
	from, a := []string{"--from", c.path("")}, c.Primary()
	c.awaitNoAlarm()
	a.MustRun("cluster", "stop")
	c.must(c.restoreElsewhere(from, hasWrites(c.load.Acks())))
	a.MustRun("cluster", "start")

	c.must(os.Rename(c.dir, c.dir+".away"))
	c.load.AwaitWrites()
	c.wantText(a.Run("cluster", "stop").String(), "exit code 2", "is stopped", "commits after", "are not archived")
	c.awaitAlarmText("are not archived")
	c.wantText(a.Run("status").String(), "Alarms:", "[archive-failing]")
	a.StopAgent()
	c.awaitAlarmText("no primary is archiving WAL")
	a.Start()
	c.awaitAlarmText("archive-failing on " + a.Name)
	c.must(os.Rename(c.dir+".away", c.dir))
	c.Await("the last commit in the archive", func(s api.Status) bool { return s.Archive.Drained && len(archiveAlarms(s)) == 0 })
	c.must(c.restoreElsewhere(from, hasWrites(c.load.Acks())))
}

func TestStoppedClusterKnowsItsArchive(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newShare(t, clustertest.Options{})
	a, standby := c.Primary(), c.Standbys()[0]
	c.awaitNoAlarm()
	a.MustRun("cluster", "stop")
	a.StopAgent()
	if s, err := standby.Status(); err != nil || s.Restore().Answer != api.Yes {
		t.Fatalf("without the primary's agent, a restore is %+v: %v", s.Restore(), err)
	}
	for _, n := range c.Nodes {
		if n != a {
			n.StopAgent()
		}
	}
	for _, n := range c.Nodes {
		if n != a {
			n.Start()
		}
	}
	c.awaitAlarmText("only the agent of " + a.Name + " can confirm")
	c.wantText(standby.Run("status").Stdout, "Backups: not listed yet", "can confirm")
	a.Start()
	c.Await("the backups", func(s api.Status) bool { return s.Restore().Answer == api.Yes && len(archiveAlarms(s)) == 0 })

	c.must(os.Rename(c.dir, c.dir+".away"))
	c.awaitAlarmText("every commit was archived")
}

func TestRestartOfAllAgentsDoesNotCallTheArchiveUnrestorable(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newShare(t, clustertest.Options{})
	c.awaitNoAlarm()
	restart := func() {
		for _, n := range append(c.Standbys(), c.Primary()) {
			n.StopAgent()
		}
		for _, n := range c.Nodes {
			n.Start()
		}
	}
	await := func(what string, done func(api.Status) bool) {
		c.Await(what, func(s api.Status) bool {
			if alarms := strings.Join(archiveAlarms(s), "\n"); strings.Contains(alarms, "archive-unrestorable") {
				t.Fatal(alarms)
			}
			return done(s)
		})
	}
	restorable := func(s api.Status) bool { return s.Restore().Answer == api.Yes }
	restart()
	await("the backups", restorable)

	c.must(os.Rename(c.dir, c.dir+".away"))
	restart()
	await("a long outage of the archive", func(s api.Status) bool {
		lag := s.Archive.LagSeconds
		return lag != nil && *lag > backup.FirstUploadWait.Seconds()+2 && s.PrimaryAlarm("archive-failing") != ""
	})
	c.must(os.Rename(c.dir+".away", c.dir))
	await("the backups after the outage", restorable)
}

func TestStopOfTheOnlyNode(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPatientCluster(t, clustertest.Options{Nodes: []string{"a"}})
	a, dir := c.Nodes[0], filepath.Join(c.Dir, "archive")
	c.add("archive", "url: file://"+dir, "interval: 1min")
	c.Bootstrap()
	load := c.StartLoad()
	c.Await("the lag to count the interval", func(s api.Status) bool { return s.Archive.LagSeconds != nil && *s.Archive.LagSeconds > 1 })
	c.awaitBackupAfter("")
	load.AwaitWrites()
	if out := a.MustRun("node", "stop"); strings.Contains(out, "Warning") {
		t.Error(out)
	}
	c.must(c.restoreElsewhere([]string{"--from", filepath.Join(dir, clustertest.Name)}, hasWrites(load.Acks())))

	a.Start()
	c.awaitNoAlarm()
	c.must(os.Rename(dir, dir+".away"))
	c.wantText(a.MustRun("node", "stop"), "Warning: commits after", "are not archived")
}

// The commits that wait for the dead standby are never acknowledged, and it is promoted without them.
func TestStopArchivesOnlyWhatTheStandbyHas(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPatientCluster(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}})
	dir := filepath.Join(c.Dir, "archive")
	c.add("archive", "url: file://"+dir, "interval: 1min")
	c.Bootstrap()
	load := c.StartLoad()
	c.awaitBackupAfter("")
	load.AwaitWrites()
	primary, standby := c.Primary(), c.Standbys()[0]
	acks := load.Acks()
	end, err := wal.ParseLSN(primary.Exec("postgres", "SELECT pg_current_wal_lsn()::text"))
	c.must(err)
	c.Await("those commits to wait for their upload", func(s api.Status) bool { return s.Archive.StoredLSN+wal.LSN(s.Archive.LagBytes) >= end })
	standby.Kill()
	c.wantText(primary.MustRun("node", "stop"), "Warning: commits after")
	c.must(c.restoreElsewhere([]string{"--from", filepath.Join(dir, clustertest.Name)}, hasWrites(acks)))

	standby.Start()
	s := c.Await("the standby's first upload", func(s api.Status) bool {
		return s.Primary == standby.Name && (s.Archive.Diverged != nil || !s.Archive.LastUpload.IsZero())
	})
	if s.Archive.Diverged != nil {
		t.Fatal(s.Archive.Diverged)
	}
}

func TestStopWarnsOnlyIfTheArchiveMayLackCommits(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPatientCluster(t, clustertest.Options{})
	c.add("archive", "url: file://"+filepath.Join(c.Dir, "archive"))
	c.Bootstrap()
	c.awaitBackupAfter("")
	primary, standbys := c.Primary(), c.Standbys()
	for _, n := range append(standbys, primary) {
		n.MustRun("node", "stop")
	}
	for _, n := range []*clustertest.Node{standbys[0], primary} {
		n.Start()
		c.Eventually("the agent", func() error { _, err := n.Status(); return err })
		if out := n.MustRun("node", "stop"); strings.Contains(out, "Warning") != (n == primary) {
			t.Errorf("%s, without the cluster state: %s", n.Name, out)
		}
	}
	for _, n := range c.Nodes {
		n.Start()
	}
	primary, standbys = c.Node(c.AwaitHealthy().Primary), c.Standbys()
	primary.MustRun("cluster", "stop")
	for _, n := range append(standbys, primary) {
		if out := n.MustRun("node", "stop"); strings.Contains(out, "Warning") {
			t.Errorf("%s, after a stop of the cluster: %s", n.Name, out)
		}
	}
}

func TestBackupFromAnAgentThatJustStarted(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newShare(t, clustertest.Options{})
	standby := c.Standbys()[0]
	answers := func() error { _, err := standby.Status(); return err }
	standby.Kill()
	standby.Start()
	c.Eventually("the agent", answers)
	standby.MustRun("backup", "create")

	for _, n := range c.Nodes {
		n.Kill()
	}
	standby.Start()
	c.Eventually("the agent", answers)
	c.wantText(standby.Run("backup", "create").Stderr, "knows no primary")
}

func (c share) wantNoStoredSetting(text string) {
	names, _ := filepath.Glob(c.path("holdfast/settings/*"))
	if len(names) == 0 {
		c.t.Error("no settings are stored")
	}
	for _, name := range names {
		compressed, err := os.ReadFile(name)
		c.must(err)
		r, err := gzip.NewReader(bytes.NewReader(compressed))
		c.must(err)
		var files struct{ Data map[string][]byte }
		c.must(json.NewDecoder(r).Decode(&files))
		if auto := files.Data["postgresql.auto.conf"]; len(auto) == 0 || bytes.Contains(auto, []byte(text)) {
			c.t.Errorf("%s has %q", name, auto)
		}
	}
}

func TestSettingsAndLostObjects(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newShare(t, clustertest.Options{})
	c.Primary().MustRun("switchover")
	c.AwaitHealthy()
	primary := c.Primary()
	primary.Exec("postgres", "ALTER SYSTEM SET work_mem = '77MB'")
	for _, n := range c.Standbys() {
		n.Exec("postgres", "ALTER SYSTEM SET maintenance_work_mem = '5MB'")
	}
	primary.MustRun("backup", "create")
	c.checkPromise("SELECT current_setting('work_mem') = '77MB' AND current_setting('maintenance_work_mem') <> '5MB'")

	// A setting with which no server starts must not spoil the restore.
	primary.Exec("postgres", "ALTER SYSTEM SET shared_preload_libraries = absent")
	c.awaitAlarm("config-invalid", true)
	c.must(c.restoreElsewhere([]string{"--from", c.path("")}, "SELECT current_setting('work_mem') = '77MB'"))
	c.wantNoStoredSetting("absent") // a restore to that moment would get it
	primary.Exec("postgres", "ALTER SYSTEM RESET shared_preload_libraries")

	c.load.Verify()
	c.awaitArchived()
	for _, pattern := range []string{"wals/*.history.gz", "holdfast/tail/*", "holdfast/identity.json", "holdfast/settings/*"} {
		lost, _ := filepath.Glob(c.path(pattern))
		for _, name := range lost {
			c.must(os.Remove(name))
		}
		c.Eventually(pattern+" to be put back", func() error {
			if back, _ := filepath.Glob(c.path(pattern)); len(back) == 0 || len(lost) == 0 {
				return fmt.Errorf("%d were deleted, and none is back", len(lost))
			}
			return nil
		})
	}
	c.checkPromise("SELECT current_setting('work_mem') = '77MB'")

	id := c.awaitNoAlarm().Archive.LastBackupID
	c.must(os.Truncate(c.path("base/"+id+"/data.tar.zst"), 1000))
	c.awaitBackupAfter(id)
	c.wantText(c.log(primary), "archive-unrestorable", "data.tar.zst is corrupt")
	c.checkPromise()
}

func TestLinksInTheDataDirectory(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newShare(t, clustertest.Options{Nodes: []string{"a"}})
	a := c.Nodes[0]
	database := filepath.Join(a.DataDir(), "base", a.Exec("postgres", "SELECT oid FROM pg_database WHERE datname = 'template0'"))
	c.must(os.Rename(database, filepath.Join(a.Dir(), "moved")))
	c.must(os.Symlink(filepath.Join(a.Dir(), "moved"), database))
	c.wantText(a.Run("backup", "create").String(), "exit code 2", "does not copy base/"+filepath.Base(database))
	c.awaitAlarm("data-directory", true)
	c.wantText(a.Run("node", "--check").String(), "exit code 4", database+" is a symbolic link")
	c.must(os.Remove(database))
	c.must(os.Rename(filepath.Join(a.Dir(), "moved"), database))

	c.must(os.Symlink(a.Dir(), filepath.Join(a.DataDir(), "notes")))
	c.wantText(a.MustRun("backup", "create"), "Warning: it lacks", "notes")
	c.awaitAlarmText("backup-incomplete")
	c.must(os.Remove(filepath.Join(a.DataDir(), "notes")))
	a.MustRun("backup", "create")
	c.checkPromise()
}

func TestThrottledBucket(t *testing.T) {
	testenv.SkipUnlessLong(t)
	server := s3test.Start(t)
	store := server.Hosted(t, s3test.Behaviour{ReorderWrites: true})
	c := newPatientCluster(t, clustertest.Options{InitFlags: s3Flags(server, store.Endpoint)})
	c.Bootstrap()
	load := c.StartLoad()
	c.awaitBackupAfter("")
	c.fillSegments(1)
	c.awaitArchived()
	// The backup is extracted by the time that WAL is requested.
	throttleWAL := func() (tars *int) {
		var until time.Time
		tars = new(int)
		store.Change(func(b *s3test.Behaviour) {
			b.SlowDown = func(r *http.Request) bool {
				if r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, "/data.tar.zst") {
					*tars++
				} else if *tars > 0 && until.IsZero() && r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/wals/") {
					until = time.Now().Add(15 * time.Second)
				}
				return time.Now().Before(until)
			}
		})
		return tars
	}
	fetchedOnce := func(tars *int) {
		store.Change(func(*s3test.Behaviour) {
			if *tars != 1 {
				t.Errorf("the backup was fetched %d times", *tars)
			}
		})
	}
	tars := throttleWAL()
	c.wantText(c.Primary().Run("restore", "--to", filepath.Join(c.Dir, "restored")).String(), "exit code 0", "waiting for the bucket", "of 5m0s", "SlowDown")
	fetchedOnce(tars)

	c.awaitNoAlarm()
	tars = throttleWAL()
	d := c.AddNode("d")
	c.StartJoin("d,reader")
	c.awaitTrue(d, "SELECT pg_is_in_recovery()")
	c.wantText(c.log(d), "seeded the data directory from the archive")
	fetchedOnce(tars)
	load.Verify()
}

func TestMembersWithOtherArchiveSettings(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newShare(t, clustertest.Options{})
	b := c.Standbys()[0]
	key, err := age.GenerateHybridIdentity()
	c.must(err)
	edit := func(old, text string) {
		b.EditConfig(strings.NewReplacer(old, text).Replace)
		b.MustRun("config", "reload")
	}
	edit("check_every: 1s", "age_recipients: "+key.Recipient().String())
	c.awaitAlarmText("age_recipients differs")
	edit("/mnt/archive", "/mnt/other")
	c.AwaitHealthy()
	b.MustRun("switchover", b.Name)
	c.awaitAlarmText("WAL is no longer archived in file://")
}
