package sqlite

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const idleApplication = "--exec=exec sleep 1000"

// TestRecordFiles takes the steps that leave a release's files: see released.Record.
func TestRecordFiles(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	record := func(name string, primary, standby *host) {
		stored := regexp.MustCompile(`^app\.db(-wal)?$|\.(json|ltx)$|/commits/\d+$`).MatchString
		released.RecordDir(t, name+"/bucket", s.dir, func(string) bool { return true })
		released.RecordDir(t, name+"/primary", filepath.Dir(primary.db), stored)
		released.RecordDir(t, name+"/standby", filepath.Dir(standby.db), stored)
	}
	first := s.host().insert("a").automatic(idleApplication).healthy()
	primary := s.host().automatic(idleApplication).healthy()
	primary.promote()
	primary.answers("/primary", http.StatusOK, `"epoch":2`).insert("b").insert("c")
	first.receives("c")
	first.healthy().stop()
	s.await("a heartbeat with every commit", func() bool { st := primary.status(); return st.Restorable && st.Lag == 0 && st.Unverified == 0 })
	primary.kill()
	record("sqlite-lease", primary, first)

	primary.automatic(idleApplication).answers("/primary", http.StatusOK, `"epoch":2`).healthy().stop()
	record("sqlite", primary, first)
}

// TestRecordDirectory is TestRecordFiles for a directory whose hosts use a token and notifications.
func TestRecordDirectory(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db", "tenants/one.db")
	f.withToken, f.command = true, func(*host) string { return "exec sleep 1000" }
	f.notifying("")
	primary, standby := f.add(), f.add()
	f.check(os.Mkdir(primary.beside("tenants").db, 0o700))
	primary.insert("a").beside("tenants/one.db").insert("x")
	f.launch(primary).healthy()
	f.launch(standby)
	primary.insert("b").beside("tenants/one.db").insert("y")
	standby.receives("b")
	standby.beside("tenants/one.db").receives("y")
	f.ready()
	f.await("a heartbeat with every commit, and both notifiers", func() bool {
		st := primary.status()
		return st.Restorable && st.Lag == 0 && st.Unverified == 0 && len(st.Notifications) == 2
	})
	standby.kill()
	primary.kill()
	stored := regexp.MustCompile(`\.(db|db-wal|json|ltx)$|/commits/\d+$`).MatchString
	released.RecordDir(t, "sqlite-directory/bucket", f.dir, func(string) bool { return true })
	released.RecordDir(t, "sqlite-directory/primary", f.path(primary), stored)
	released.RecordDir(t, "sqlite-directory/standby", f.path(standby), stored)
}

// The files are those of a directory's killed primary, its standby, and their bucket.
func TestReleasedDirectory(t *testing.T) {
	t.Parallel()
	released.EachWith(t, "sqlite-directory", func(t *testing.T, r released.Release) {
		s := onDirectory(t)
		a, b := s.restoreHosts(r.Copy(t, "sqlite-directory"))
		restored := s.restoredDirectory()
		restored.has("a b ")
		restored.beside("tenants/one.db").has("x y ")

		b.start("follow", s.url, filepath.Dir(b.db))
		b.answers("/health", http.StatusServiceUnavailable, `"standby","epoch":1,"txid":2`) // it has no primary yet
		if strings.Contains(b.output(), "restoring") {
			t.Error("the standby's files were not recognised")
		}
		b.beside("tenants/one.db").has("x y ")
		if !testenv.Long() { // the primary first waits for a heartbeat of its original
			return
		}

		// A copy is another instance. With `run`, it would wait for the hosts that gave promises.
		a.start("replicate", filepath.Dir(a.db), s.url).answers("/primary", http.StatusOK, "")
		a.beside("tenants/one.db").insert("z")
		b.beside("tenants/one.db").receives("z")
		b.beside("tenants/one.db").has("x y z ")
		b.has("a b ")
	})
}

func TestReleasedMetricsAndRoutes(t *testing.T) {
	a := onDirectory(t).host().replicate().healthy()
	routes := []string{"/health", "/primary", "/metrics"}
	for _, route := range routes {
		a.answers(route, http.StatusOK, "")
	}
	released.Keeps(t, "sqlite-routes.txt", routes)
	_, page := a.get("/metrics")
	released.Keeps(t, "output/sqlite-metrics.txt", released.Series(page, "replica"))
}

// restoreHosts copies a release's bucket, and the files of its primary and its standby.
func (s *site) restoreHosts(files string) (primary, standby *host) {
	primary, standby = s.host(), s.host()
	s.copyFiles(files+"/bucket", s.dir)
	s.copyFiles(files+"/primary/.", filepath.Dir(primary.db))
	s.copyFiles(files+"/standby/.", filepath.Dir(standby.db))
	return primary, standby
}

// The files are those of a stopped primary in epoch 2, its standby, and their bucket.
func TestReleasedFiles(t *testing.T) {
	t.Parallel()
	for _, r := range released.With(t, "sqlite") {
		for _, first := range []string{"primary", "standby"} {
			t.Run(string(r)+"/"+first, func(t *testing.T) {
				beat := released.Decode[replica.Heartbeat](t, r.Read(t, "sqlite/bucket/holdfast/heartbeats/0000000002.json"))
				if first == "standby" && beat.LeftWritable { // the standby then waits as it does after a crash
					testenv.SkipUnlessLong(t)
				}
				s := onDirectory(t)
				a, b := s.restoreHosts(r.Copy(t, "sqlite"))
				s.restored().has("a b c ")
				if first == "standby" {
					a, b = b, a
				}
				a.automatic("--exec", "sleep 100").answers("/health", 200, `"primary"`).insert("d")
				if epoch := regexp.MustCompile(`msg=replicating .* epoch=(\d+)`).FindStringSubmatch(a.output()); epoch == nil || epoch[1] != "3" {
					t.Errorf("the first epoch is not 3: %q", epoch)
				}
				if first == "standby" && strings.Contains(a.output(), "restoring") {
					t.Error("the standby's file was not recognised")
				}
				b.automatic("--exec", "sleep 100").receives("d")
				b.has("a b c d ")
			})
		}
	}
}

// The primary of epoch 2 was killed while it held the lease. Its commits waited for no standby,
// so that takes over by itself only with --async, and has to wait the lease out.
func TestReleasedLease(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	released.EachWith(t, "sqlite-lease", func(t *testing.T, r released.Release) {
		const lease = 5 * time.Second
		a, b := onDirectory(t).restoreHosts(r.Copy(t, "sqlite-lease"))
		testbin.Build(t)
		began := time.Now()
		b.automatic(idleApplication, "--async").answers("/primary", http.StatusOK, `"epoch":3`).insert("d")
		if waited := time.Since(began); waited < lease {
			t.Errorf("the standby took over after %s, within the lease of %s", waited, lease)
		}
		a.automatic(idleApplication).receives("d")
		a.has("a b c d ")
	})
}

// A released host and one of today replace each other after a clean stop.
func TestReleasedHostBesideTodays(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	released.EachRolling(t, func(t *testing.T, r released.Release) {
		program := r.Build(t, t.TempDir())
		f := onS3(t, s3test.Start).fleet("app.db")
		old, current := f.add(), f.add()
		old.program = program
		f.launch(old).healthy()
		f.launch(current)
		for _, leaving := range []*host{old, current} {
			f.replicated()
			leaving.stop()
			f.holds(f.primary(leaving), f.commits())
			f.launch(leaving)
		}

		// The released primary's commits wait for no standby, so only a person replaces it after a crash.
		safe := f.replicated()
		powerOn := f.powerCut(old)
		current.staysStandby(8 * time.Second).promoteWithLoss(f.path(current))
		f.holds(current, []commit{safe})
		powerOn()
		f.replicated()

		f.launch(f.add())
		f.standby()
		f.replicated()
		f.hosts = f.hosts[1:] // only the released host reaches the bucket
		f.outage(20*time.Second, nothing)
		if !current.isPrimary() || strings.Contains(old.output(), "claimed") {
			t.Error("the released host tried to replace a primary that had a standby")
		}
	})
}
