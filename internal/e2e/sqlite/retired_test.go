package sqlite

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func withEachFleet(t *testing.T, test func(f *fleet)) {
	testenv.SkipUnlessLong(t)
	for name, files := range map[string][]string{"file": {"app.db"}, "directory": fourFiles[:2]} {
		t.Run(name, func(t *testing.T) { test(onDirectory(t).fleet(files...)) })
	}
}

func TestOnlyAChangedFileIsKeptAfterAHandover(t *testing.T) {
	testenv.SkipUnlessLong(t)
	withEachFleet(t, func(f *fleet) {
		hosts := f.start(2)
		a, b := hosts[0], hosts[1]
		f.replicated()
		a.stop()
		f.check(exec.CommandContext(f.Context(), "find", filepath.Dir(a.db), "-exec", "touch", "{}", "+").Run())
		f.await("b's promotion", b.isPrimary)
		f.launch(a)
		f.ready()
		a.keepsNothing()

		b.stop()
		edited := f.host()
		f.copyFiles(b.db, edited.db)
		edited.unseal().insert("edited").exec("PRAGMA journal_mode=DELETE")
		f.check(os.Rename(edited.db, b.db))
		f.await("a's promotion", a.isPrimary)
		f.launch(b)
		f.ready()
		b.kept(".old-*[0-9]").receives("edited")
	})
}

func TestReaderOfAStoppedPrimaryLeavesNoKeptFile(t *testing.T) {
	testenv.SkipUnlessLong(t)
	withEachFleet(t, func(f *fleet) {
		hosts := f.start(2)
		a := hosts[0]
		f.replicated()
		a.stop()
		reader := a.open("ro")
		defer func() { _ = reader.Close() }()
		values(reader)
		f.await("b's promotion", hosts[1].isPrimary)
		later := f.commit().value
		f.launch(a).receives(later)
		if !setOf(values(reader))[later] {
			f.Error("the reader does not see the new primary's commits")
		}
		a.keepsNothing()
	})
}

func TestBackupThatIsSetAsideIsTold(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, migration := range map[string]string{"same epoch": "SELECT 1", "earlier epoch": "CREATE TABLE migrated (x)"} {
		t.Run(name, func(t *testing.T) {
			withEachFleet(t, func(f *fleet) {
				r := f.notifying("")
				a, backup := f.launch(f.add()).healthy(), f.host().db
				f.replicated()
				a.stop()
				a.exec("VACUUM INTO '" + backup + "'").exec(migration)
				f.launch(a).healthy().stop()
				f.copyFiles(backup, a.db)
				f.launch(a)
				r.hears("event standby_modified")
				if !r.mentions("--force") {
					f.Errorf("the message does not say how to roll back: %s", r.texts)
				}
			})
		})
	}
}

// These are the manual's steps.
func TestRetireTheLastStandby(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	hosts := f.start(2)
	hosts[1].stop()
	hosts[0].answers("/health", 200, "failover_not_ready")
	out, _ := hosts[0].command(t.Context(), "status", f.url, "--json").Output() // it exits with 3
	var status struct{ Hosts []struct{ Node, Role string } }
	f.check(json.Unmarshal(out, &status))
	for _, h := range status.Hosts {
		if h.Role != "primary" {
			f.check(os.Remove(filepath.Join(f.dir, "holdfast/hosts", h.Node+".json")))
		}
	}
	hosts[0].answers("/health", 200, `"alarms":[]`)
	f.await("a healthy status", func() bool { return hosts[0].status().Healthy }) // the longer lease begins a new epoch
}

func TestNewDatabaseOnAFormerPrimaryIsToldDespiteARestart(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet(fourFiles[:2]...)
	r := f.notifying("")
	hosts := f.start(2)
	a := hosts[0]
	f.replicated()
	a.stop()
	f.await("b's promotion", hosts[1].isPrimary)
	a.beside("new.db").insert("new")
	f.launch(a).logged("following")
	a.stop()
	r.hears("event standby_modified")
	a.beside("new.db").kept(".old-*[0-9]").has("new ")
}
