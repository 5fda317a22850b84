package archive_test

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// world is a primary, perhaps a standby, and their chain of backups.
type world struct {
	*site
	random           *rand.Rand
	primary, standby *server
	detached         bool // the standby gets no more WAL
	repaired         bool // for the next backup

	last     archive.Backup
	points   []xlog.LSN // on the present history, to which a rollback can go
	followed int        // increments that took their pages from the WAL
}

const tableColumns = "(id serial PRIMARY KEY, n int, note text)"

// newWorld has a vacuumed table t of about 45 pages, a tablespace, and a full backup.
func newWorld(s *site) *world {
	w := &world{site: s, primary: s.initdb("allow_in_place_tablespaces=on", "max_prepared_transactions=1", "fsync=off")}
	w.ship()
	w.primary.sql("CREATE EXTENSION pg_visibility", "CREATE TABLESPACE outside LOCATION '"+s.mkdir()+"'", "CREATE TABLE t "+tableColumns,
		"INSERT INTO t (n, note) SELECT n, md5(n::text) FROM generate_series(1, 5000) n", "VACUUM t")
	w.backUp(w.primary, false)
	return w
}

// ship also stores the server's housekeeping records soon, because shipped waits for all WAL.
func (w *world) ship() {
	w.primary.startShipping(ship.Config{CheckInterval: 50 * time.Millisecond, IdleInterval: time.Second})
}

// meanwhile is something that happens once during a backup.
type meanwhile struct {
	when func(archiveapi.Progress) bool
	do   func()
}

func whileReading(p archiveapi.Progress) bool { return p.Phase == "copying data" }

// afterReading is when only a few small files are left.
func afterReading(p archiveapi.Progress) bool { return whileReading(p) && p.Total-p.Done < 64<<10 }

func (w *world) tryBackUp(member *server, incremental bool, events ...meanwhile) (b archive.Backup, err error) {
	if member == w.standby && !w.detached {
		w.primary.sql("CHECKPOINT")
		member.catchUp(w.primary)
	}
	// The events run on this goroutine, which alone may fail the test.
	happened, resume := make(chan func()), make(chan struct{})
	switchWAL := func(ctx context.Context) error { return w.primary.SwitchWAL(ctx) } // an event may replace the primary
	o := basebackup.Options{SwitchWAL: switchWAL, Incremental: incremental, Repaired: w.repaired, Member: member.Socket, Jobs: 1}
	o.Progress = func(p archiveapi.Progress) {
		if len(events) > 0 && events[0].when(p) {
			happened <- events[0].do
			events = events[1:]
			<-resume
		}
	}
	go func() {
		defer close(happened)
		b, err = member.tryBackup(o)
	}()
	for do := range happened {
		do()
		resume <- struct{}{}
	}
	return b, err
}

func (w *world) backUp(member *server, incremental bool, events ...meanwhile) {
	w.t.Helper()
	b, err := w.tryBackUp(member, incremental, events...)
	check(w.t, err)
	w.t.Logf("backup %s from %s to %s on timeline %d, standby: %t. %s%s", b.ID, b.BeginLSN, b.EndLSN, b.Timeline, member == w.standby, b.FullBecause, b.ComparedBecause)
	w.last, w.repaired, w.points = b, false, append(w.points, b.EndLSN)
	if b.FromWAL {
		w.followed++
	}
}

func (w *world) increment(member *server, events ...meanwhile) {
	w.t.Helper()
	w.backUp(member, true, events...)
	if !w.last.Incremental() {
		w.t.Fatalf("backup %s is full: %s", w.last.ID, w.last.FullBecause)
	}
}

func (w *world) mustFollowWAL(member *server) {
	w.t.Helper()
	w.increment(member)
	if !w.last.FromWAL {
		w.t.Fatalf("backup %s did not follow the WAL: %s", w.last.ID, w.last.ComparedBecause)
	}
}

func (w *world) mustCompare(member *server, why string) {
	w.t.Helper()
	w.increment(member)
	if w.last.FromWAL || !strings.Contains(w.last.ComparedBecause, why) {
		w.t.Fatalf("backup %s did not compare all pages because of %q: %s", w.last.ID, why, w.last.ComparedBecause)
	}
}

// addStandby seeds one from the chain, so that its faults would spread.
func (w *world) addStandby() {
	w.primary.shipped()
	w.standby, w.detached = w.primary.seedStandby(), false
	w.primary.sql("CHECKPOINT")
	w.standby.catchUp(w.primary)
}

func (w *world) detachStandby() {
	w.primary.sql("CHECKPOINT")
	w.standby.catchUp(w.primary)
	w.standby.sql("ALTER SYSTEM SET primary_conninfo = ''", "SELECT pg_reload_conf()")
	eventually(w.t, "the standby stops receiving", func() bool { return w.primary.sql("SELECT count(*) FROM pg_stat_replication") == "0" })
	w.detached = true
}

// retire ends a server, and frees its memory.
func (w *world) retire(p *server) {
	p.Kill()
	w.remove(p.Data)
}

func (w *world) remove(dir string) {
	spaces, _ := filepath.Glob(dir + "-tablespace-*")
	for _, d := range append(spaces, dir) {
		check(w.t, os.RemoveAll(d))
	}
}

func (w *world) promoteStandby() {
	w.primary.shipped()
	w.primary.stopShipping()
	w.retire(w.primary)
	w.primary, w.standby = w.standby, nil
	w.primary.promote()
	w.primary.sql("ALTER SYSTEM RESET primary_conninfo")
}

// resume has a new primary archive its WAL, and gives it a standby.
func (w *world) resume() {
	w.ship()
	w.primary.write("a new timeline")
	w.addStandby()
}

func (w *world) failOver() {
	w.t.Log("failover")
	w.standby.catchUp(w.primary)
	w.promoteStandby()
	w.resume()
}

// forceFailover abandons some commits, and the newest backup.
func (w *world) forceFailover() {
	w.t.Log("forced failover")
	w.detachStandby()
	kept := len(w.points)
	w.changeRandomly(4)
	w.increment(w.primary)
	w.points = w.points[:kept]
	w.promoteStandby()
	w.resume()
}

func (w *world) rollBack() {
	w.points = w.points[:1+w.random.IntN(len(w.points))]
	to := w.points[len(w.points)-1]
	w.t.Log("rollback to", to)
	w.primary.shipped()
	w.primary.stopShipping()
	r, err := restore.Run(w.t.Context(), w.store, restore.Options{Dir: w.newPath(), BinDir: w.install.BinDir, Target: archiveapi.Target{LSN: to}})
	check(w.t, err)
	w.retire(w.primary)
	w.retire(w.standby)
	for t := xlog.Timeline(2); t < r.Timeline; t++ { // as the agent does, for a standby asks for each
		file := r.Dir + "/pg_wal/" + wal.HistoryName(t)
		if _, err := os.Stat(file); err != nil {
			check(w.t, os.WriteFile(file, xlog.History{}.File(t), 0o644))
		}
	}
	w.primary = w.start(r.Dir)
	w.resume()
}

// restart stops the primary cleanly, and calls stopped before it starts it again.
func (w *world) restart(stopped func()) {
	w.primary.shipped()
	w.primary.stopShipping()
	w.primary.restart(stopped)
	w.ship()
}

func (p *server) restart(stopped func()) {
	p.Stop()
	stopped()
	p.Start()
	var err error
	p.conn, err = pgconn.Connect(p.t.Context(), p.DSN())
	check(p.t, err)
}

func (w *world) toggleChecksums() {
	w.t.Log("pg_checksums")
	toggle := func(p *server) func() {
		flag := map[string]string{"on": "--disable", "off": "--enable"}[p.sql("SHOW data_checksums")]
		return func() { w.run("pg_checksums", "--no-sync", flag, p.Data) }
	}
	w.restart(toggle(w.primary))
	if w.standby != nil {
		w.standby.catchUp(w.primary)
		w.standby.restart(toggle(w.standby))
	}
}

// recycleWAL leaves the WAL so far only in the archive, and on the standby.
func (w *world) recycleWAL() {
	w.t.Log("recycle the WAL")
	w.primary.write("before a switch")
	segment := w.primary.sql("SELECT pg_walfile_name(pg_switch_wal())")
	w.primary.write("after a switch")
	w.primary.shipped()
	if w.standby != nil {
		w.standby.catchUp(w.primary)
	}
	w.primary.removeWAL(segment)
}

func (w *world) fileOf(table string) string {
	return filepath.Join(w.primary.Data, w.primary.sql("CHECKPOINT", "SELECT pg_relation_filepath('"+table+"')"))
}

// extend adds pages of zeros without a record, as the server does when many sessions insert.
func (w *world) extend(table string, toPages int64) {
	check(w.t, os.Truncate(w.fileOf(table), toPages*pageSize))
}

// overwrite damages a page on the primary's disk.
func (w *world) overwrite(table string, page, offset int64, data []byte) (repair func()) {
	f, err := os.OpenFile(w.fileOf(table), os.O_RDWR, 0)
	check(w.t, err)
	w.t.Cleanup(func() { _ = f.Close() })
	before := make([]byte, len(data))
	_, readErr := f.ReadAt(before, page*pageSize+offset)
	_, err = f.WriteAt(data, page*pageSize+offset)
	check(w.t, cmp.Or(readErr, err))
	return func() {
		_, err := f.WriteAt(before, page*pageSize+offset)
		check(w.t, err)
	}
}

// createWithNumber gives a table of the stopped primary a file number, as the OID counter does when it wraps around.
func (w *world) createWithNumber(table, number string) {
	script := "SELECT binary_upgrade_set_next_pg_type_oid(90001), binary_upgrade_set_next_array_pg_type_oid(90002), binary_upgrade_set_next_heap_pg_class_oid(" + number + ")"
	if w.last.Major() >= 15 {
		script += ", binary_upgrade_set_next_heap_relfilenode(" + number + ")"
	}
	cmd := w.primary.Command(w.t.Context(), "postgres", "--single", "-b", "-D", w.primary.Data, "-c", "exit_on_error=on", "postgres")
	cmd.Stdin = strings.NewReader(script + "\nCREATE TABLE " + table + " (n int)\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		w.t.Fatalf("%v\n%s", err, out)
	}
}

// in runs a statement in another database.
func (p *server) in(database, statement string) {
	p.t.Helper()
	conn, err := pgconn.Connect(p.t.Context(), p.DSN()+" dbname="+database)
	check(p.t, err)
	_, err = conn.Exec(p.t.Context(), statement).ReadAll()
	check(p.t, cmp.Or(err, conn.Close(context.Background())))
}

// check compares the restored chain with a plain base backup of a member.
func (w *world) check(member *server) {
	w.t.Helper()
	w.checkExtracted()
	if member == w.standby && !w.detached {
		w.primary.sql("CHECKPOINT")
		member.catchUp(w.primary)
	}
	plain := w.plainBackup(member)
	end := w.primary.lsn().Floor(1 << 20) // its backup ends with a switch
	if member == w.standby {
		end, _ = wal.ParseLSN(member.sql("SELECT pg_last_wal_replay_lsn()"))
	}
	w.primary.sql("SELECT pg_switch_wal()")
	w.primary.shipped()
	r, err := restore.Run(w.t.Context(), w.store, restore.Options{Dir: w.newPath(), BinDir: w.install.BinDir, Backup: w.last.ID, Target: archiveapi.Target{LSN: end}})
	check(w.t, err)
	w.compareCopies(r.Dir, plain)
	w.remove(r.Dir)
	w.remove(plain)
}

// plainBackup returns a recovered and stopped copy by pg_basebackup.
func (w *world) plainBackup(member *server) string {
	dir := w.newPath()
	args := []string{"-d", member.DSN(), "-D", dir, "--checkpoint=fast", "--wal-method=fetch", "--no-sync", "--no-manifest"}
	links, _ := filepath.Glob(member.Data + "/pg_tblspc/*")
	for _, link := range links {
		if location, err := os.Readlink(link); err == nil {
			args = append(args, fmt.Sprintf("--tablespace-mapping=%s=%s-tablespace-%s", location, dir, filepath.Base(link)))
		}
	}
	w.run("pg_basebackup", args...)
	check(w.t, os.RemoveAll(dir+"/standby.signal"))
	// No session begins, because one could prune a page of the catalog.
	w.run("pg_ctl", "start", "-D", dir, "-l", dir+"/log", "-o", "-c listen_addresses= -c dynamic_shared_memory_type=mmap -k "+dir)
	w.run("pg_ctl", "stop", "-D", dir)
	return dir
}
