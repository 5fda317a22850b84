package sqlite

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// A deploy tool may delete the state while holdfast runs or stops, and in any order.
func TestDirectoryOutlivesItsState(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, remove := range map[string]func(f *fleet, a *host, state string){
		"while it is stopped": func(f *fleet, a *host, state string) {
			a.kill()
			f.check(os.RemoveAll(state))
			f.launch(a)
		},
		"between a stop and a migration": func(f *fleet, a *host, state string) {
			a.stop()
			f.check(os.RemoveAll(state))
			a.insert("migrated")
			f.launch(a).healthy().receives("migrated")
			f.await("a status without the host's former self", func() bool { s := a.status(); return s.Healthy && len(s.Hosts) == 1 })
		},
		"just before a restart": func(f *fleet, a *host, state string) {
			f.check(os.Rename(state, filepath.Join(f.TempDir(), "state")))
			a.logged("giving up the primary role")
			f.check(a.cmd.Process.Signal(syscall.SIGTERM))
			<-a.exited
			f.launch(a)
		},
		"the catalog's index first": func(f *fleet, a *host, state string) {
			f.check(os.Remove(filepath.Join(state, "catalog.db-shm")))
			a.logged("giving up the primary role")
			_ = os.Rename(state, filepath.Join(f.TempDir(), "state"))
			f.await("a second start", func() bool { return strings.Count(a.output(), "application started") > 1 })
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := onDirectory(t).fleet(fourFiles[:2]...)
			f.flags = []string{"--interval", "3s"} // so that the bucket lacks some commits
			a := f.launch(f.add()).healthy()
			f.replicated()
			f.await("both databases in the bucket", func() bool { return len(a.status().Files) == len(f.files) })
			f.commit()
			remove(f, a, filepath.Join(filepath.Dir(a.db), ".holdfast"))
			a.healthy()
			f.holds(a, f.commits())
			if kept, _ := filepath.Glob(a.db + ".old-*"); len(kept) > 0 {
				t.Errorf("intact databases were set aside: %q", kept)
			}
		})
	}
}

func TestStandbyDirectoryOutlivesItsState(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet(fourFiles[:2]...)
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	f.replicated()
	b.stop()
	f.check(os.RemoveAll(filepath.Join(filepath.Dir(b.db), ".holdfast")))
	f.commit()
	f.launch(b)
	f.ready()
	a.stop()
	f.await("the standby's promotion", b.isPrimary)
	f.holds(b.healthy(), f.commits())
}

// A stale standby without its state must not pass as the newest state after the primary's clean stop.
func TestStaleDirectoryWithoutStateIsReplaced(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet(fourFiles[:2]...)
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	f.replicated()
	b.stop()
	f.check(os.RemoveAll(filepath.Join(filepath.Dir(b.db), ".holdfast")))
	f.commit()
	a.stop()
	f.holds(f.launch(b).healthy(), f.commits())
}

func TestReplicateAndFollowOutliveTheirState(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.host().insert("a").replicate().healthy()
	b := s.host().follow().healthy()
	for _, h := range []*host{a, b} {
		s.check(os.Rename(h.db+"-holdfast", filepath.Join(s.TempDir(), "state")))
		a.insert("during")
		h.logged("starting again")
		h.healthy()
	}
	a.insert("after")
	b.receives("after")
	a.stop()
	b.promote()
	b.has("a during during after ")
}

// Opening such a database would begin a second WAL, and the application's commits would be lost.
func TestNewDatabaseWithADeletedWALIsLeftAlone(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet(fourFiles[:2]...)
	a := f.launch(f.add()).healthy()
	outside := &host{site: f.site, db: filepath.Join(f.TempDir(), "new.db")}
	db := outside.open("rwc")
	_, err := db.ExecContext(f.Context(), "PRAGMA journal_mode=WAL; "+schema+"INSERT INTO t (value) VALUES ('kept')")
	f.check(err)
	added := a.beside("new.db")
	f.check(os.Link(outside.db, added.db)) // without its WAL
	a.logged("its -wal file was deleted")
	f.check(db.Close())
	a.logged("replicating file=new.db")
	added.has("kept ")
}
