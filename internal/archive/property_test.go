package archive_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestChainEqualsABaseBackup takes increments between random changes. Each restored chain must equal
// a backup by pg_basebackup at the same LSN. HOLDFAST_BACKUP_ROUNDS sets the length of a run.
func TestChainEqualsABaseBackup(t *testing.T) {
	t.Parallel()
	rounds := 3
	if testenv.Long() {
		rounds = 15
	}
	playRandomly(t, newSite(t), rounds)
}

func TestChainEqualsABaseBackupOfEveryMajor(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for major := postgres.MinMajor; major <= postgres.MaxMajor; major++ {
		t.Run(strconv.Itoa(major), func(t *testing.T) {
			playRandomly(t, newSiteWith(t, testenv.PostgresMajor(t, major), testenv.Memory(t)), 8)
		})
	}
}

func playRandomly(t *testing.T, s *site, rounds int) {
	rounds, err := strconv.Atoi(cmp.Or(os.Getenv("HOLDFAST_BACKUP_ROUNDS"), strconv.Itoa(rounds)))
	check(t, err)
	w := newWorld(s)
	w.random = rand.New(rand.NewPCG(testenv.FirstSeed(t, 1), 0))
	w.addStandby()
	events := []func(){w.failOver, w.forceFailover, w.rollBack, w.toggleChecksums, w.recycleWAL, w.recycleWAL}
	for range rounds {
		w.changeRandomly(12)
		if n := w.random.IntN(2 * len(events)); n < len(events) {
			events[n]()
			w.changeRandomly(4)
		}
		member := pick(w, w.primary, w.standby)
		w.increment(member, meanwhile{pick(w, whileReading, afterReading), func() { w.changeRandomly(w.random.IntN(5)) }})
		w.check(pick(w, w.primary, w.standby))
	}
	t.Logf("%d increments followed the WAL", w.followed)
}

func pick[T any](w *world, choices ...T) T { return choices[w.random.IntN(len(choices))] }

// changeRandomly runs statements on a few names. Those that do not fit the present state fail, which is part of the test.
func (w *world) changeRandomly(n int) {
	for range n {
		table, space, database := pick(w, "t", "t1", "t2", "t3"), pick(w, "pg_default", "outside", "inside"), pick(w, "d1", "d2")
		some := fmt.Sprintf("n %% %d = %d", pick(w, 3, 50, 700), w.random.IntN(3))
		insert := fmt.Sprintf("INSERT INTO %s (n, note) SELECT n, md5(n::text) FROM generate_series(1, %d) n", table, pick(w, 10, 3000))
		create := fmt.Sprintf("CREATE %s TABLE %s %s TABLESPACE %s", pick(w, "", "", "UNLOGGED"), table, tableColumns, space)
		statements := pick(w, [][]string{
			{create, insert},
			{create, insert, "VACUUM " + table},
			{insert},
			{"BEGIN; " + insert, "ROLLBACK"},
			{"BEGIN; SAVEPOINT s; TRUNCATE " + table + "; " + insert + pick(w, "; ROLLBACK", "; COMMIT", "; PREPARE TRANSACTION 'p'"), "ROLLBACK", pick(w, "COMMIT", "ROLLBACK") + " PREPARED 'p'"},
			{"UPDATE " + table + " SET note = note || 'x' WHERE " + some},
			{"UPDATE " + table + " SET n = n + 1 WHERE " + some},
			{"DELETE FROM " + table + " WHERE " + some},
			{"SELECT count(*) FROM (SELECT FROM " + table + " WHERE " + some + " FOR SHARE) locked"},
			{"DELETE FROM " + table + " WHERE ctid > '(3,0)'", "VACUUM " + table, pick(w, insert, "")},
			{"VACUUM " + pick(w, "", "FREEZE ", "FULL ", "ANALYZE ") + table},
			{"CREATE INDEX ON " + table + pick(w, " (note)", " (n)", " USING gin ((ARRAY[n]))")},
			{"REINDEX TABLE " + table},
			{"DROP TABLE " + table},
			{"ALTER TABLE " + table + pick(w, " SET LOGGED", " SET UNLOGGED", " SET TABLESPACE "+space)},
			{"CREATE TEMP TABLE scratch AS SELECT generate_series(1, 5000)"},
			{"CREATE TABLESPACE inside LOCATION ''"},
			{"DROP TABLESPACE inside"},
			{"CREATE DATABASE " + database + pick(w, "", " STRATEGY file_copy")},
			{"ALTER DATABASE " + database + " SET TABLESPACE " + space},
			{"DROP DATABASE " + database},
			{"CHECKPOINT"},
		}...)
		for _, statement := range statements {
			_, err := w.primary.query(statement)
			w.t.Log(statement, err)
		}
	}
}

// traps has a history for each way in which a backup could go wrong, and the planted bug that it must expose.
var traps = []struct {
	bug      mutation.Mutation
	evidence string // a part of the failure's text
	play     func(*world)
}{
	{mutation.IncrementReadsOneBlock, "differs", func(w *world) {
		w.primary.sql("CREATE INDEX ON t (n) WITH (deduplicate_items = off)")
		w.mustFollowWAL(w.primary)
		w.primary.sql("INSERT INTO t (n) SELECT 2000 FROM generate_series(1, 300)") // a split changes the next page's link
		w.mustFollowWAL(w.primary)
	}},
	{mutation.IncrementTrustsWALForMaps, "visibility map", func(w *world) {
		w.primary.sql("DELETE FROM t WHERE ctid = '(9,1)'")
		w.mustFollowWAL(w.primary)
	}},
	{mutation.IncrementStartsAtParentsEnd, "differs", func(w *world) {
		w.primary.sql("DELETE FROM t WHERE n = 1")
		w.increment(w.primary, meanwhile{afterReading, func() { _, _ = w.primary.query("DELETE FROM t WHERE n = 4000") }})
		w.mustFollowWAL(w.primary)
	}},
	{mutation.IncrementIgnoresExtension, "no backup of the chain has", func(w *world) {
		w.extend("t", 80)
		w.mustFollowWAL(w.primary)
	}},
	{mutation.IncrementIgnoresTruncation, "differs", func(w *world) {
		w.primary.sql("DELETE FROM t WHERE n > 1000", "VACUUM (TRUNCATE false) t")
		w.mustFollowWAL(w.primary)
		w.primary.sql("VACUUM t")
		w.extend("t", 30)
		w.mustFollowWAL(w.primary)
	}},
	{mutation.IncrementIgnoresNewFiles, "differs", func(w *world) {
		number := w.primary.sql("SELECT pg_relation_filenode('t')")
		w.primary.sql("DROP TABLE t")
		w.restart(func() { w.createWithNumber("reused", number) })
		w.extend("reused", 30)
		w.mustFollowWAL(w.primary)
	}},
	{mutation.IncrementIgnoresDatabases, "differs", func(w *world) {
		w.primary.sql("CREATE DATABASE d1")
		w.primary.in("d1", "CREATE TABLE moved AS SELECT generate_series(1, 1000) n")
		w.mustFollowWAL(w.primary)
		w.primary.sql("ALTER DATABASE d1 SET TABLESPACE outside")
		w.primary.in("d1", "DELETE FROM moved WHERE n = 7")
		w.primary.sql("ALTER DATABASE d1 SET TABLESPACE pg_default")
		w.mustFollowWAL(w.primary)
	}},
	{mutation.IncrementIgnoresChecksums, "checksum", func(w *world) {
		w.toggleChecksums()
		w.primary.sql("DELETE FROM t WHERE n = 1")
		w.increment(w.primary)
		w.toggleChecksums()
		w.increment(w.primary)
	}},
	{mutation.IncrementIgnoresGaps, "differs", func(w *world) {
		w.primary.sql("DELETE FROM t WHERE n = 1")
		w.recycleWAL()
		w.fail(buckettest.OpGet, "wals/0000000100000000/")
		w.increment(w.primary, meanwhile{whileReading, func() { w.faults.SetHook(nil) }})
	}},
	{mutation.IncrementIgnoresUnknownWAL, "did not compare", func(w *world) {
		w.restart(func() {
			w.primary.Start("wal_level=minimal", "max_wal_senders=0")
			w.primary.Stop()
		})
		w.mustCompare(w.primary, "wal_level")
	}},
	{mutation.IncrementIgnoresHistory, "differs", func(w *world) {
		w.addStandby()
		w.detachStandby()
		w.primary.sql("DELETE FROM t WHERE n = 1")
		w.mustFollowWAL(w.primary)
		w.promoteStandby()
		for w.primary.lsn() < w.last.EndLSN { // the archive has yet to hear of this timeline
			w.primary.fill(500)
		}
		w.increment(w.primary, meanwhile{whileReading, w.ship})
	}},
	{mutation.IncrementIgnoresOrder, "differs", func(w *world) {
		w.addStandby()
		w.detachStandby()
		w.primary.sql("DELETE FROM t WHERE n = 1")
		w.mustFollowWAL(w.primary)
		w.increment(w.standby)
		w.check(w.standby)
		w.standby = nil
		w.mustFollowWAL(w.primary)
	}},
	{mutation.IncrementIgnoresRepairs, "differs", func(w *world) {
		repair := w.overwrite("t", 5, 0, make([]byte, pageSize))
		w.backUp(w.primary, false)
		repair()
		w.repaired = true
		w.increment(w.primary)
	}},
	{mutation.BackupCopiesUnloggedTables, "unlogged or temporary", func(w *world) {
		w.primary.sql("CREATE UNLOGGED TABLE cache AS SELECT 1 n", "CREATE TEMP TABLE scratch AS SELECT 1")
		w.mustFollowWAL(w.primary)
	}},
	{mutation.BackupCopiesControlFileFirst, "newer than pg_control", func(w *world) {
		w.addStandby()
		w.backUp(w.standby, false, meanwhile{whileReading, func() {
			w.primary.sql("DELETE FROM t WHERE n = 1", "CHECKPOINT")
			w.standby.catchUp(w.primary)
			w.standby.sql("CHECKPOINT")
		}})
	}},
	{mutation.BackupExcusesEveryBadPage, "a damaged page was backed up", func(w *world) {
		repair := w.overwrite("t", 5, 0, []byte("a high LSN"))
		if _, err := w.tryBackUp(w.primary, false); !strings.Contains(fmt.Sprint(err), "checksum verification failed") {
			w.t.Fatalf("a damaged page was backed up: %v", err)
		}
		repair()
		w.overwrite("t", 5, 4096, []byte("torn")) // the server has the page in its buffers
		w.backUp(w.primary, false, meanwhile{afterReading, func() { w.primary.sql("DELETE FROM t WHERE ctid = '(5,1)'") }})
		w.mustFollowWAL(w.primary)
	}},
}

func TestBackupTraps(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, trap := range traps {
		t.Run(string(trap.bug), func(t *testing.T) {
			t.Parallel()
			w := newWorld(newSite(t))
			trap.play(w)
			w.check(w.primary)
		})
	}
}

func TestBackupTrapsCatchMutations(t *testing.T) {
	testenv.SkipUnlessLong(t)
	binary := filepath.Join(t.TempDir(), "archive.test")
	if out, err := exec.Command("go", "test", "-c", "-tags", "mutations", "-o", binary).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for _, trap := range traps {
		t.Run(string(trap.bug), func(t *testing.T) {
			t.Parallel()
			cmd := exec.Command(binary, "-test.run", "^TestBackupTraps$/^"+string(trap.bug)+"$")
			cmd.Env = append(os.Environ(), mutation.Env+"="+string(trap.bug))
			if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), trap.evidence) {
				t.Errorf("want a failure with %q, got %v:\n%s", trap.evidence, err, out)
			}
		})
	}
}

// Replay copies a database's files from a place where the backup may not have found them any more.
func TestDatabaseIsCopiedDuringABackup(t *testing.T) {
	testenv.SkipUnlessLong(t)
	w := newWorld(newSite(t))
	const copyFiles = " STRATEGY file_copy"
	w.primary.sql("CREATE DATABASE d1")
	for _, c := range []struct {
		statements []string
		startsOver bool
	}{
		{[]string{"ALTER DATABASE d1 SET TABLESPACE outside", "ALTER DATABASE d1 SET TABLESPACE pg_default"}, true},
		{[]string{"CREATE DATABASE d2 TEMPLATE d1" + copyFiles, "DROP DATABASE d1"}, true},
		{[]string{"ALTER DATABASE d2 SET TABLESPACE outside"}, true},
		{[]string{"ALTER DATABASE d2 CONNECTION LIMIT 5", "CREATE DATABASE d3 TEMPLATE d2" + copyFiles}, false},
		{[]string{"CREATE DATABASE d4" + copyFiles, "DROP DATABASE d3"}, false},
	} {
		startedOver := false
		w.backUp(w.primary, false,
			meanwhile{whileReading, func() { w.primary.sql(c.statements...) }},
			meanwhile{func(p archiveapi.Progress) bool { return p.Phase == "waiting for a checkpoint" }, func() { startedOver = true }})
		w.check(w.primary)
		if startedOver != c.startsOver {
			t.Errorf("after %q, the backup started over: %t", c.statements, startedOver)
		}
	}
}

func TestPromotionEndsABackup(t *testing.T) {
	testenv.SkipUnlessLong(t)
	w := newWorld(newSite(t))
	w.addStandby()
	standby := w.standby
	_, err := w.tryBackUp(standby, false, meanwhile{whileReading, func() { standby.promote() }})
	if !strings.Contains(fmt.Sprint(err), "promoted") {
		t.Errorf("backup of a standby that was promoted: %v", err)
	}
	equal(t, "backups", len(w.catalog().Backups), 1)
}

// pg_backup_stop returns a standby's minRecoveryPoint. That moves only when a page is written, and
// may stand still in a crashed primary that has restarted as a standby.
func TestStandbyBackupEndsAtItsReplayPosition(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, timeline := range []xlog.Timeline{1, 2} {
		t.Run(fmt.Sprint("timeline ", timeline), func(t *testing.T) {
			w := newWorld(newSite(t))
			w.addStandby()
			source := w.primary.seedStandby()
			source.sql("ALTER SYSTEM SET bgwriter_lru_maxpages = 0", "SELECT pg_reload_conf()")
			w.primary.sql("CHECKPOINT")
			source.catchUp(w.primary)
			var replayed xlog.LSN
			b, err := w.tryBackUp(source, false, meanwhile{whileReading, func() {
				if timeline == 2 {
					w.standby.catchUp(w.primary)
					w.promoteStandby()
					w.ship()
					source.sql("ALTER SYSTEM SET primary_conninfo = '"+w.primary.DSN()+"'", "SELECT pg_reload_conf()")
				}
				w.primary.write("during the backup")
				replayed = w.primary.lsn()
				source.catchUp(w.primary)
			}})
			check(t, err)
			if b.EndLSN < replayed || b.EndTimeline != timeline {
				t.Errorf("the backup ends at %s on timeline %d, but its standby had replayed up to %s", b.EndLSN, b.EndTimeline, replayed)
			}
			w.primary.shipped()
			w.restores(w.primary.ledger())
		})
	}
}

// An increment that follows the WAL has its parent's pages, and one that compares all pages does not.
func TestSuspicionFollowsTheWAL(t *testing.T) {
	testenv.SkipUnlessLong(t)
	w := newWorld(newSite(t))
	full := w.last
	w.mustFollowWAL(w.primary)
	check(t, w.store.MarkSuspect(t.Context(), full.ID, "its member had a damaged page"))
	w.mustCompare(w.primary, "damaged page")
	w.mustFollowWAL(w.primary)
	for i, b := range w.catalog().Backups {
		equal(t, b.ID+" is suspect", b.Suspect != "", i < 2)
	}
}

// The WAL counts blocks through all files of a table.
func TestIncrementOfASecondFile(t *testing.T) {
	testenv.SkipUnlessLong(t)
	w := newWorld(newSiteWith(t, os.Getenv("HOLDFAST_PG_BINDIR"), t.TempDir()))
	w.primary.sql("CREATE TABLE wide (n int)")
	w.extend("wide", 131072)
	w.primary.sql("INSERT INTO wide SELECT generate_series(1, 9000)")
	w.backUp(w.primary, false)
	const rows = "SELECT sum(n) FROM wide WHERE ctid >= '(131000,0)'"
	w.primary.sql("DELETE FROM wide WHERE ctid IN ('(131071,1)', '(131072,1)', '(131090,1)')")
	w.mustFollowWAL(w.primary)
	equal(t, "rows", w.restored().sql(rows), w.primary.sql(rows))
}
