package sqlite

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// obeying is an application that runs each script that appears beside its directory.
func obeying(h *host) string {
	return fmt.Sprintf(`cd '%s/..'; while sleep 0.05; do if [ -e order ]; then mv order running; sh -e running; mv running done; fi; done`, filepath.Dir(h.db))
}

// order has the application run a script in the parent of its directory.
func (h *host) order(script string) {
	h.Helper()
	_ = os.Remove(h.beside("../done").db)
	h.put("../order.tmp", script)
	h.check(os.Rename(h.beside("../order.tmp").db, h.beside("../order").db))
	h.await("the application's script", func() bool { return present(h.beside("../done").db) })
}

// inNode returns a command that closes the database, puts the backup in its place, and goes on with that at once.
func inNode(before, place string) string {
	return fmt.Sprintf(`node -e "const open = () => new (require('node:sqlite').DatabaseSync)('storage/app.db', {timeout: 5000})
		let db = open(); db.exec('SELECT * FROM t; %s'); db.close(); %s('backup.db', 'storage/app.db')
		db = open(); try { db.exec('SELECT * FROM t') } catch {}; setTimeout(() => db.close(), 300)" &`, before, place)
}

func TestApplicationRestoresItsOwnBackup(t *testing.T) {
	const (
		backUp = `sqlite3 storage/app.db "VACUUM INTO 'backup.db'"`
		overIt = "mv backup.db storage/app.db"
	)
	for name, c := range map[string]struct {
		files           []string
		backUp, restore string
		rows            string
	}{
		"as PocketBase does":         {fourFiles[:2], "cp -a storage backup", "mkdir old; mv storage/.holdfast storage/* old; mv backup/.holdfast backup/* storage; rm -r old", "a "},
		"over one database":          {fourFiles[:2], backUp, overIt, "a "},
		"over a single file":         {fourFiles[:1], backUp, overIt, "a "},
		"by a copy over it":          {fourFiles[:2], backUp, "cp backup.db storage/app.db", "a "},
		"by a new copy":              {fourFiles[:1], backUp, "rm storage/app.db; cp backup.db storage/app.db", "a "},
		"after moving it aside":      {fourFiles[:1], backUp, "mv storage/app.db old.db; " + overIt, "a "},
		"by Node's copyFile":         {fourFiles[:1], backUp, inNode("", "fs.copyFileSync"), "a "},
		"after a checkpoint":         {fourFiles[:2], backUp, inNode("PRAGMA wal_checkpoint", "fs.copyFileSync"), "a "},
		"by Node's rename":           {fourFiles[:2], backUp, inNode("", "fs.renameSync"), "a "},
		"with the state of one file": {fourFiles[:1], "cp -a storage backup", "mkdir old; mv storage/* old; mv backup/* storage; rm -r old", "a "},
		"from elsewhere":             {fourFiles[:1], `sqlite3 backup.db "` + schema + `INSERT INTO t VALUES (1, 'x')"`, overIt, "x "},
		"that is damaged":            {fourFiles[:2], backUp + "; dd if=/dev/zero of=backup.db bs=4096 seek=1 count=4 conv=notrunc", overIt, "a b "},
		"that is empty":              {fourFiles[:1], "sqlite3 backup.db VACUUM", overIt, "a b "},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "as PocketBase does" {
				testenv.SkipUnlessLong(t)
			}
			testenv.Program(t, "sqlite3")
			if strings.Contains(c.restore, "node -e") {
				c.restore = "'" + testenv.Program(t, "node") + "'" + strings.TrimPrefix(c.restore, "node")
			}
			f := onDirectory(t).fleet(c.files...)
			f.command = obeying
			a, isDirectory := f.add().insert("a"), len(c.files) > 1
			a.put("uploads/a", "a")
			f.launch(a).healthy()
			b := f.launch(f.add())
			f.ready()
			a.order("touch storage/app.db; " + c.backUp)
			a.put("uploads/b", "b")
			insert := `sqlite3 -cmd '.timeout 5000' storage/app.db "INSERT INTO t (value) VALUES ('b')"`
			a.run(0, "", "sync", f.path(a))
			a.order(insert + "; " + c.restore)
			if c.rows == "a b " {
				a.logged("cannot be the newest state")
				f.primary(a).has(c.rows)
				return
			}
			f.await("a second start", func() bool { return strings.Count(a.output(), "application started") > 1 })
			a.insert("c").has(c.rows + "c ")
			b.receives("c")
			b.has(c.rows + "c ")
			if strings.Contains(b.output(), "application started") {
				t.Error("the standby has taken over")
			}
			replaced := "--to-time=" + regexp.MustCompile(`--to-time ([\w:.-]+)`).FindStringSubmatch(a.output())[1]
			old := f.restoredFiles(replaced)
			if kept, _ := filepath.Glob(a.db + ".old-*[0-9]"); len(kept) > 0 {
				old.has("a ")
				a.beside(filepath.Base(kept[0])).has("a b ")
			} else {
				old.has("a b ")
			}
			if !isDirectory {
				return
			}
			b.mirrors(a.otherFiles())
			if old.contentsOf("uploads/b") != "b" {
				t.Error("the old state lacks an upload")
			}
		})
	}
}

func TestBackupsArePlainFiles(t *testing.T) {
	testenv.SkipUnlessLong(t)
	testenv.Program(t, "sqlite3")
	f := onDirectory(t).fleet(fourFiles[:2]...)
	f.command = obeying
	a := f.add().insert("a")
	for i := range 100 { // the schema outgrows the first page
		a.exec(fmt.Sprintf("CREATE TABLE a_table_with_a_long_name_%d (x)", i))
	}
	f.launch(a).healthy()
	b := f.launch(f.add())
	f.ready()
	upload := f.host().insert("upload").contentsOf("app.db")
	a.put("uploads/1/theirs.sqlite", upload)
	a.order(`cd storage; mkdir backups; sqlite3 app.db "VACUUM INTO 'vacuum.db'" "VACUUM INTO 'backups/1.sqlite3'" '.backup nightly.db' '.backup nightly.db'`)
	written := a.otherFiles()
	b.mirrors(written)
	f.restoredDirectory().has("a ")
	if strings.Contains(a.output(), "going on without") {
		t.Error("a backup has cost the standby")
	}
	b.run(0, "Nothing was lost", "promote", f.path(b), "--planned")
	if files := f.ready().Files; len(files) != 1 {
		t.Errorf("databases: %+v", files)
	}
	a.mirrors(written)
	b.mirrors(written)

	// A copy to which a program commits is a database after all.
	b.beside("vacuum.db").insert("tenant")
	b.await("a second database", func() bool { return len(b.status().Files) == 2 })
	a.beside("vacuum.db").receives("tenant")
}

func TestApplicationOfReplicateRestoresItsOwnBackup(t *testing.T) {
	testenv.SkipUnlessLong(t)
	testenv.Program(t, "sqlite3")
	f := onDirectory(t).fleet("app.db")
	a := f.add().insert("a")
	a.replicate("--exec", obeying(a)).healthy()
	a.order(`sqlite3 storage/app.db "VACUUM INTO 'backup.db'"`)
	a.insert("b").order("mv backup.db storage/app.db")
	f.await("a second start", func() bool { return strings.Count(a.output(), "application started") > 1 })
	a.healthy().insert("c").stop()
	f.restored().has("a c ")
}

// Nobody knows who has replaced a file, so a person's restore counts like the application's.
func TestAnotherProgramRestoresABackup(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, flags := range map[string][]string{"with an application": {"--exec", "sleep 1000"}, "without one": nil} {
		t.Run(name, func(t *testing.T) {
			s := onDirectory(t)
			a, backup := s.host().insert("a").replicate(flags...).healthy(), s.host().db
			a.exec("VACUUM INTO '"+backup+"'").insert("b").run(0, "", "sync", a.db)
			before := "--to-time=" + time.Now().Format(time.RFC3339Nano)
			s.copyFiles(backup, a.db)
			a.logged("epoch=2")
			a.healthy().insert("c").stop()
			s.restored().has("a c ")
			s.restored(before).has("a b ")
		})
	}
}

// A signal can interrupt a call that the filter traps, and few programs repeat an open or a rename.
func TestSignalsInterruptNoOpenOrRename(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet(fourFiles[:2]...)
	f.command = obeying
	a := f.launch(f.add().insert("a")).healthy()
	a.order(`/usr/bin/python3 -c "
import ctypes, os, signal
libc, failed = ctypes.CDLL(None), 0
signal.signal(signal.SIGALRM, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.0001, 0.0001)
for i in range(5000):
    fd = libc.open(b'storage/new', os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    failed += fd < 0 or libc.close(fd) < 0 or libc.rename(b'storage/new', b'storage/file') < 0
signal.setitimer(signal.ITIMER_REAL, 0)
print(failed)" >failed`)
	if failed := a.contentsOf("../failed"); failed != "0\n" {
		t.Errorf("calls that have failed: %s", failed)
	}
}
