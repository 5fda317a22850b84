package sqlite

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// The tests of this file take the manual's steps as they are written. None of them needs `unseal`.

// migrate commits to each database of a host with the sqlite3 program.
func (f *fleet) migrate(h *host) {
	f.Helper()
	for _, name := range f.files {
		out, err := h.beside(name).sqlite3("ALTER TABLE t ADD COLUMN added; INSERT INTO t (value) VALUES ('migrated')").CombinedOutput()
		if err != nil {
			f.Fatalf("migrate %s: %v: %s", name, err, out)
		}
	}
}

// moveAway moves those of the files that exist out of their directory.
func (s *site) moveAway(paths ...string) {
	s.Helper()
	for _, path := range paths {
		err := os.Rename(path, filepath.Join(s.TempDir(), "moved"))
		if !errors.Is(err, fs.ErrNotExist) {
			s.check(err)
		}
	}
}

func TestOfflineMigration(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, start := range map[string]func(f *fleet, primary, standby *host){
		"as written": func(f *fleet, primary, standby *host) {
			f.launch(primary).healthy()
			f.launch(standby)
		},
		"the standby starts first": func(f *fleet, primary, standby *host) {
			f.launch(standby).answers("/health", 503, `"role":"standby"`)
			time.Sleep(3 * time.Second) // after a sealed stop, it would have taken over by now
			f.launch(primary)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withEachFleet(t, func(f *fleet) {
				hosts := f.start(2)
				a, b := hosts[0], hosts[1]
				f.replicated()
				b.stop()
				a.stop()
				f.migrate(a)
				b.refusesWrites()
				start(f, a, b)
				f.ready()
				f.replicated()
				if !a.isPrimary() {
					f.Error("the standby took over")
				}
				for _, h := range hosts {
					f.holds(h.keepsNothing(), []commit{{value: "migrated"}})
				}
			})
		})
	}
}

// The primary stays away for longer than the standby waits.
func TestMigrationThatMissesTheTakeoverIsKept(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	r := f.notifying("")
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	f.replicated()
	b.stop()
	a.stop()
	f.migrate(a)
	began := time.Now()
	f.launch(b).answers("/primary", 200, "")
	waited := time.Since(began)
	if waited < 10*time.Second {
		t.Errorf("the standby took over after %s", waited)
	}
	r.hears("event primary_changed")
	if r.mentions("Nothing was lost") {
		t.Error("the message says that nothing was lost")
	}
	f.launch(a)
	r.hears("event standby_modified")
	f.ready()
	a.refusesWrites().kept(".old-*[0-9]").receives("migrated")
}

func TestRollTheDatabaseBack(t *testing.T) {
	testenv.SkipUnlessLong(t)
	withEachFleet(t, func(f *fleet) {
		hosts := f.start(2)
		a, b := hosts[0], hosts[1]
		safe := f.replicated()
		f.replicated()
		earlier := time.Now().Format(time.RFC3339Nano)
		f.replicated()
		a.insert("mistake")
		b.receives("mistake")

		b.stop()
		a.stop()
		for _, name := range f.files {
			db := a.beside(name).db
			f.moveAway(db, db+"-wal", db+"-shm")
		}
		a.run(0, "Restored", "restore", f.url, f.path(a), "--to-time", earlier)
		a.run(0, "", "replicate", f.path(a), f.url, "--force", "--exec", "true")
		f.launch(a)
		f.launch(b)

		f.recovered(safe)
		for _, h := range []*host{a, b, f.restoredFiles()} {
			if strings.Contains(h.rows(), "mistake") {
				f.Errorf("%s has the mistake", h.db)
			}
		}
		f.primaryFirst()[1].refusesWrites()
	})
}

// The manual gives no order for the stops, and does not move a standby's -wal and -shm away.
func TestRecoverFromAnEmptiedPrefix(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, order := range map[string]func([]*host) []*host{"standby first": reversed, "primary first": func(all []*host) []*host { return all }} {
		t.Run(name, func(t *testing.T) {
			f := onDirectory(t).fleet("app.db")
			hosts := f.start(2)
			a, b := hosts[0], hosts[1]
			f.replicated()
			entries, _ := filepath.Glob(filepath.Join(f.dir, "*"))
			f.moveAway(entries...)
			a.answers("/health", 503, "not_restorable")

			for _, h := range order(hosts) {
				switch {
				case h == b:
					b.stop()
				case name == "standby first":
					a.answers("/health", 503, "no_role").stop()
				default: // its standby has kept it running
					f.check(a.cmd.Process.Signal(syscall.SIGTERM))
					a.exits(3, "may be only in")
				}
			}
			commits := f.commits()
			f.url += "2"
			a.run(0, "", "replicate", a.db, f.url, "--force", "--exec", "true")
			f.moveAway(b.db, b.db+"-holdfast")
			f.launch(a).healthy()
			f.launch(b)

			f.ready()
			f.replicated()
			f.holds(b.refusesWrites(), commits)
		})
	}
}
