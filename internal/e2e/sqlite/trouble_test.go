package sqlite

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestTroubleWithOneFileCostsTheOthersNothing(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, fault := range map[string]func(a *host) error{
		"replaced by a file that is no database": func(a *host) error {
			a.put("other.tmp", "404 Not Found")
			return os.Rename(a.beside("other.tmp").db, a.beside("other.db").db)
		},
		"replaced by a truncated copy of itself": func(a *host) error {
			a.beside("other.db").exec("VACUUM INTO '" + a.beside("other.tmp").db + "'")
			return errors.Join(os.Truncate(a.beside("other.tmp").db, 8192), os.Rename(a.beside("other.tmp").db, a.beside("other.db").db))
		},
		"replaced by a copy of another file while open": func(a *host) error {
			db := a.beside("other.db").open("rw")
			a.Cleanup(func() { _ = db.Close() })
			values(db)
			a.exec("VACUUM INTO '" + a.beside("other.tmp").db + "'")
			return os.Rename(a.beside("other.tmp").db, a.beside("other.db").db)
		},
		"replaced by an empty file": func(a *host) error {
			return errors.Join(os.Remove(a.beside("other.db").db), os.WriteFile(a.beside("other.db").db, nil, 0o600))
		},
		"renamed and reopened": func(a *host) error {
			renamed := a.beside("renamed.db")
			err := os.Rename(a.beside("other.db").db, renamed.db)
			db := renamed.open("rw")
			a.Cleanup(func() { _ = db.Close() })
			_, writeErr := db.ExecContext(a.Context(), "CREATE TABLE later (x)")
			return errors.Join(err, writeErr)
		},
		"state deleted":   func(a *host) error { return os.Rename(a.beside(".holdfast").db, a.beside("../trash").db) },
		"catalog deleted": func(a *host) error { return os.Remove(a.beside(".holdfast/catalog.db").db) },
	} {
		t.Run(name, func(t *testing.T) {
			f := onDirectory(t).fleet("app.db", "cache.db")
			hosts := f.start(2)
			a := hosts[0]
			a.beside("other.db").insert("other")
			hosts[1].beside("other.db").receives("other")
			f.check(fault(a))
			a.logged("handover incomplete")
			before := f.commits()
			f.commit()
			f.ready()
			for _, h := range hosts {
				if h.isPrimary() {
					f.holds(h, before)
					h.beside("other.db").has("other ")
					return
				}
			}
			t.Error("no primary")
		})
	}
}

func TestReplacedCopyDisturbsNothing(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db", "cache.db")
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	report, temporary := a.beside("report.db").db, a.beside("report.tmp").db
	vacuum := func(to string) { a.exec("VACUUM INTO '" + to + "'") }
	for _, replace := range []func(){
		func() { vacuum(report) },
		func() { f.check(os.Remove(report)); vacuum(report) },
		func() { vacuum(temporary); f.check(os.Rename(temporary, report)) },
		func() { // a slow copy
			vacuum(temporary)
			data, err := os.ReadFile(temporary)
			f.check(errors.Join(err, os.Remove(temporary), os.Remove(report), os.WriteFile(report, data[:len(data)/2], 0o600)))
			time.Sleep(1500 * time.Millisecond)
			f.check(os.WriteFile(report, data, 0o600))
		},
	} {
		value := f.commit().value
		replace()
		b.beside("report.db").receives(value)
		a.healthy()
	}
	if strings.Count(a.output(), "application started") != 1 || strings.Contains(a.output(), "giving up") {
		t.Fatal("the application was disturbed")
	}
	a.run(0, "", "status", f.url, "--verify")
	if got, want := f.restoredDirectory().beside("report.db").rows(), a.beside("report.db").rows(); got != want {
		t.Errorf("restored %q, want %q", got, want)
	}
}

func TestDatabaseOutOfReachIsAnAlarm(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a, volume := s.host().insert("a"), s.host().insert("v")
	dir := filepath.Dir(a.db)
	s.check(os.Symlink(".", a.beside("self").db))
	a.start("replicate", dir, s.url).healthy()

	s.check(os.Symlink(filepath.Dir(volume.db), a.beside("tenants").db))
	a.answers("/health", 503, "tenants/app.db is not replicated")
	s.check(os.Remove(a.beside("tenants").db))
	a.healthy()

	s.check(os.Mkdir(a.beside("tenants").db, 0o700))
	db := a.beside("tenants/data").insert("d").open("rw")
	defer func() { _ = db.Close() }()
	_, err := db.ExecContext(t.Context(), "PRAGMA journal_mode=WAL; CREATE TABLE u (x)")
	s.check(err)
	a.logged("msg=replicating file=tenants/data") // its name is no obstacle
	a.run(0, "", "sync", dir)
	s.restoredDirectory().beside("tenants/data").has("d ")
}

// It runs alone, because this process must be idle.
func TestForgottenWriteLock(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a := aloneOnS3(t, s3test.Start).host().insert("a").replicate("--exec", "sleep 100").healthy()
	db := a.open("rw")
	defer func() { _ = db.Close() }()
	_, err := db.ExecContext(t.Context(), "BEGIN IMMEDIATE; INSERT INTO t (value) VALUES ('slow')")
	a.check(err)
	a.announces("write_locked", "has held the write lock")
	if strings.Contains(a.output(), "has held the write lock for 1m") {
		t.Error("an idle transaction got the time of a migration")
	}
	_, err = db.ExecContext(t.Context(), "COMMIT")
	a.check(err)
	a.healthy()
	if strings.Count(a.output(), "application started") != 1 {
		t.Error("the application was restarted")
	}
}

// A migration can compute for long before its first page leaves SQLite's cache.
func TestComputingMigrationRaisesNoAlarm(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a := aloneOnS3(t, s3test.Start).host().insert("a").replicate("--exec", "sleep 100").healthy()
	db := a.open("rw")
	defer func() { _ = db.Close() }()
	exec := func(sql string) {
		_, err := db.ExecContext(t.Context(), sql)
		a.check(err)
	}
	exec("BEGIN IMMEDIATE")
	for began := time.Now(); time.Since(began) < 16*time.Second; {
		exec("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000000) INSERT INTO t (value) SELECT sum(i) FROM n")
	}
	exec("COMMIT")
	a.healthy()
	if strings.Contains(a.output(), "write_locked") {
		t.Error("the migration raised write_locked")
	}
}

func TestTroubleWithTheBucketAfterAStandbyHasStopped(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	hosts := f.start(3)
	a := hosts[0]
	named := func() int { return strings.Count(a.output(), "commits wait for a standby") }
	before := named()
	f.standby().stop()
	f.await("the spare's turn", func() bool { return named() > before })
	f.outage(failover.MinLease+time.Second, func() {})
	f.commit()
	if strings.Count(a.output(), "application started") != 1 || !a.isPrimary() {
		t.Error("the application was disturbed")
	}
}

func TestIsolatedPrimaryStops(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	hosts := f.start(2)
	a, first := hosts[0], f.commit()
	a.isolate()
	a.logged("paused the application")
	f.holds(f.primary(a), f.commits())
	var wrote time.Duration
	for _, c := range f.commits() {
		if c.pid == first.pid {
			wrote = time.Duration(c.at - first.at)
		}
	}
	t.Log("the old application wrote for", wrote)
	if wrote > failover.LinkLease(failover.MinLease) {
		t.Error("that is longer than the lease")
	}
	if strings.Contains(hosts[1].output(), "standby_stalled") {
		t.Error("the takeover raised a false alarm")
	}
}

func TestEmptiedPrefix(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	entries, err := os.ReadDir(f.dir)
	f.check(err)
	for _, entry := range entries {
		f.check(os.Rename(filepath.Join(f.dir, entry.Name()), filepath.Join(t.TempDir(), entry.Name())))
	}
	a.answers("/health", 503, "not_restorable").run(3, "the prefix was emptied", "status", f.url)
	f.commit() // the standby renews the lease
	a.undisturbed()

	// The manual's steps lose nothing.
	b.stop()
	a.answers("/health", 503, "no_role").stop()
	f.url += "2"
	a.once(0, "", "--force")
	f.check(os.Rename(filepath.Dir(b.db), filepath.Dir(b.db)+".old"))
	f.check(os.Mkdir(filepath.Dir(b.db), 0o700))
	commits := f.commits()
	f.launch(a).healthy()
	f.launch(b).healthy().receives(f.commit().value)
	f.holds(b, commits)
}

func TestOutageAsSoonAsAStandbyIsHealthy(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	a := f.launch(f.add()).healthy()
	f.launch(f.add()).healthy()
	f.outage(failover.MinLease+time.Second, func() {})
	if strings.Count(a.output(), "application started") != 1 || !a.isPrimary() {
		t.Fatal("the application was disturbed")
	}
}

func TestStatusListsAStandbyAsSoonAsItIsHealthy(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	f.launch(f.add()).healthy()
	if s := f.launch(f.add()).healthy().status(); len(s.Hosts) != 2 {
		t.Errorf("%+v", s)
	}
}

func TestRotatedBucketKey(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onS3(t, s3test.Start)
	a, file := s.host().insert("a"), filepath.Join(t.TempDir(), "credentials")
	writeKey := func(id string) {
		s.check(os.WriteFile(file, []byte("[default]\naws_access_key_id="+id+"\naws_secret_access_key="+s3test.SecretKey+"\n"), 0o600))
	}
	writeKey("old")
	a.filter(func(r *http.Request) bool { // makes the old key valid; the signature does not cover its ID
		r.Header.Set("Authorization", strings.Replace(r.Header.Get("Authorization"), "=old/", "="+s3test.AccessKey+"/", 1))
		return true
	})
	a.replicate("--credentials-file", file).healthy()
	b := s.host().follow()
	b.receives("a")
	writeKey(s3test.AccessKey)
	a.reconnect() // revokes the old key
	a.insert("b")
	b.receives("b")
	a.healthy()
}
