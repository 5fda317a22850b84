package sqlite

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// This file has the tests of a directory with a database for each customer.

const signUp = "PRAGMA journal_mode=WAL; " + schema + "INSERT INTO t (value) VALUES ('first')"

// inURI returns the database of that name, for a path that is put into a URI.
func (h *host) inURI(name string) *host {
	database := h.beside(name)
	database.db = (&url.URL{Path: database.db}).EscapedPath()
	return database
}

// addTenants creates databases beside the host's own.
func (h *host) addTenants(count int) *host {
	template, err := os.ReadFile(h.site.host().exec(signUp).db)
	h.check(err)
	for i := range count {
		h.check(os.WriteFile(h.beside(fmt.Sprintf("tenant-%d.db", i)).db, template, 0o600))
	}
	return h
}

func TestSignUpsAreCoveredWhateverTheirNames(t *testing.T) {
	testenv.SkipUnlessLong(t)
	names := []string{"100%.db", "what?.db", "a#b.db", "%41.db", "\xff.db", "é 1.sqlite3", ".data/app.db", ".hidden", "tenants/one", "tenants/example.com", "ledger.old"}
	f := onS3(t, s3test.Start).fleet(fourFiles[:2]...).loaded("NORMAL")
	a := f.start(2)[0]
	processes := len(a.processes())
	signUps := func(h *host, prefix string) {
		for _, name := range names {
			f.check(os.MkdirAll(filepath.Dir(h.beside(prefix+name).db), 0o700))
			f.perform(h.inURI(prefix+name), signUp)
		}
	}
	hasAll := func(h *host, prefixes ...string) {
		for _, prefix := range prefixes {
			for _, name := range names {
				h.inURI(prefix + name).has("first ")
			}
		}
	}
	signUps(a, "")
	a.run(0, "", "sync", f.path(a))
	hasAll(f.restoredDirectory(), "")
	if now := len(a.processes()); now != processes {
		t.Errorf("%d processes have become %d", processes, now)
	}

	a.refuseUploads() // so that only the standby has these
	signUps(a, "later/")
	if log := a.output(); strings.Count(log, "commits wait for a standby") != 1 || strings.Contains(log, "commits cannot wait") {
		t.Fatalf("the standby was given up:\n%s", log)
	}
	powerOn := f.powerCut(a)
	b := f.losesNothing(a)
	hasAll(b, "", "later/")
	a.reconnect()
	powerOn()
	f.ready()
	b.stop()
	hasAll(f.primary(b), "", "later/")
	hasAll(f.restoredDirectory(), "", "later/")
}

func TestStuckDatabaseStopsNoOther(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet(fourFiles[:2]...).idle()
	a := f.add().insert("a").addTenants(2)
	f.launch(a).healthy()
	b := f.launch(f.add())
	files := f.ready().Files
	stuck := files[slices.IndexFunc(files, func(file replica.FileStatus) bool { return file.Name == "tenant-0.db" })]
	stream, _, _ := strings.Cut(strings.TrimPrefix(stuck.ReplicaURL, "s3://"), "?")
	a.filter(func(r *http.Request) bool { return !strings.Contains(r.URL.Path, stream+"/") || a.swallow() })
	a.beside(stuck.Name).insert("stuck")
	a.answers("/health", http.StatusServiceUnavailable, stuck.Name)
	a.logged("Litestream makes no progress")
	a.beside("tenant-1.db").insert("free")
	a.beside("new.db").insert("new")
	b.beside("tenant-1.db").receives("free")
	b.beside("new.db").receives("new")
	a.reconnect()
	b.beside(stuck.Name).receives("stuck")

	a.healthy().signalLitestream(syscall.SIGKILL) // each database resumes its stream
	a.beside("tenant-1.db").insert("again")
	b.beside("tenant-1.db").receives("again")
	if now := a.healthy().status().Files; !slices.ContainsFunc(now, func(file replica.FileStatus) bool { return file.ReplicaURL == stuck.ReplicaURL }) {
		t.Errorf("%s has a new stream: %+v", stuck.Name, now)
	}
}

func TestDatabasePastTheLimit(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet(fourFiles[:2]...).loaded("NORMAL")
	a := f.launch(f.add().addTenants(layout.MaxMembers - 2)).healthy()
	b := f.launch(f.add())
	f.ready()
	f.perform(a.beside("extra.db"), signUp)
	a.answers("/health", http.StatusServiceUnavailable, "a directory can have 1000 databases")
	f.host().awaitStatus("extra.db is not replicated")
	f.host().run(3, "Failover: not ready", "status", f.url)
	b.receives(f.commit().value)

	f.check(os.Remove(a.beside("tenant-0.db").db)) // which makes room
	b.beside("extra.db").receives("first")
	f.ready()
	f.dieInSilence(a)
	f.losesNothing(a).beside("extra.db").has("first ")
	b.beside("tenant-997.db").has("first ")
}

// With the default journal, only its use tells such a database from an export.
func TestTenantWithoutADatabasesNameIsAdopted(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet(fourFiles[:2]...).loaded("NORMAL")
	a := f.launch(f.add()).healthy()
	f.check(os.Mkdir(a.beside("tenants").db, 0o700))
	f.perform(a.beside("tenants/pooled.com"), schema+"INSERT INTO t (value) VALUES ('first')")
	a.run(0, "", "sync", f.path(a))
	f.restoredDirectory().beside("tenants/pooled.com").has("first ")

	f.launch(f.add())
	request := func(value string) {
		f.ready()
		f.perform(a, fmt.Sprintf("ATTACH '%s' AS e; CREATE TABLE IF NOT EXISTS e.t (id INTEGER PRIMARY KEY, value); INSERT INTO e.t (value) VALUES ('%s'); DETACH e", a.beside("tenants/42").db, value))
	}
	request("first")
	f.await("a synchronous standby", func() bool { return strings.Count(a.output(), "commits wait for a standby") > 1 })
	request("second")
	a.logged("msg=replicating file=tenants/42")
	f.await("a synchronous standby", func() bool { return strings.Count(a.output(), "commits wait for a standby") > 2 })
	request("third")
	f.dieInSilence(a)
	f.losesNothing(a).beside("tenants/42").has("first second third ")
}

func TestLostTenantCostsTheOthersNothingInAnOutage(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet(fourFiles[:2]...).loaded("NORMAL")
	a := f.launch(f.add()).healthy()
	f.perform(a.beside("lost.db"), signUp)
	a.run(0, "", "sync", f.path(a))
	a.disconnect()
	f.commitsMore(20)
	f.check(os.Remove(a.beside("lost.db").db))
	a.logged("handover incomplete")
	a.reconnect()
	f.replicated()
	f.holds(a, f.commits())
	a.keepsNothing().beside("lost.db").has("first ")
}

func TestRenamedTenantSurvivesItsPrimary(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, end := range map[string]func(f *fleet, a *host){
		"stop": func(_ *fleet, a *host) { a.stop(); a.logged("complete=true") },
		"kill": func(f *fleet, a *host) {
			a.filter(func(r *http.Request) bool {
				return r.Method != http.MethodPut || !strings.Contains(r.URL.Path, "/"+replica.StreamsDir(1))
			})
			a.logged("database was deleted")
			time.Sleep(2 * time.Second) // in which the catalog could drop the old name
			f.powerCut(a)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet(fourFiles[:2]...).idle()
			a := f.launch(f.add().insert("a").addTenants(1)).healthy()
			b := f.launch(f.add())
			f.ready()
			old, renamed := "tenant-0.db", "renamed.db"
			f.check(os.Rename(a.beside(old).db, a.beside(renamed).db))
			end(f, a)
			b.answers("/primary", http.StatusOK, "")
			if name == "kill" && !present(b.beside(renamed).db) {
				renamed = old
			}
			b.beside(renamed).has("first ")
		})
	}
}

func TestTenantDeletedInAnOutageStaysDeleted(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet(fourFiles[:2]...).loaded("FULL")
	a := f.launch(f.add().addTenants(1)).healthy()
	f.commit()
	a.run(0, "", "sync", f.path(a))
	a.disconnect()
	a.put("upload.txt", "for which the catalog waits")
	f.check(os.Remove(a.beside("tenant-0.db").db))
	a.logged("database was deleted")
	a.kill()
	f.launch(a).answers("/primary", http.StatusOK, "bucket_unreachable")
	a.reconnect()
	a.healthy().run(0, "", "sync", f.path(a))
	if present(a.beside("tenant-0.db").db) || present(f.restoredDirectory().beside("tenant-0.db").db) {
		t.Error("the tenant has come back")
	}
}
