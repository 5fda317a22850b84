package backup

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const (
	pageSize     = 8192
	pagesDamaged = "pages-damaged"
	tableRows    = "5000"
)

// A pageFault changes the bytes of a relation's file. other is the file of a table of the same shape.
type pageFault func(file, other []byte) []byte

func flipBytes(file, _ []byte) []byte {
	for i := range 3 {
		file[len(file)-200+i] ^= 0xFF
	}
	return file
}

func zeroBlock(file, _ []byte) []byte {
	clear(file[pageSize : 2*pageSize])
	return file
}

// foreignBlock has a valid checksum, because it keeps its block number.
func foreignBlock(file, other []byte) []byte {
	copy(file[2*pageSize:3*pageSize], other[2*pageSize:])
	return file
}

func garbageBlock(file, _ []byte) []byte {
	copy(file[pageSize:], bytes.Repeat([]byte{0xAB}, pageSize))
	return file
}

func cutFile(file, _ []byte) []byte { return file[:3*pageSize] }
func removeFile(_, _ []byte) []byte { return nil }

func newPagesCluster(t *testing.T, o clustertest.Options) fixture {
	o.InitFlags = append(o.InitFlags, "--profile", "patient")
	c := newCluster(t, o)
	c.add("page_check", "rate: 500MB")
	c.Bootstrap()
	return c
}

// createTables makes tables whose pages are on every member's disk, and one named other.
func (c fixture) createTables(names ...string) {
	for _, name := range append(names, "other") {
		c.Primary().Exec(clustertest.AppUser, fmt.Sprintf(`DROP TABLE IF EXISTS public.%[1]s; CREATE TABLE public.%[1]s (id int PRIMARY KEY, v text) WITH (autovacuum_enabled = off);
			INSERT INTO public.%[1]s SELECT n, md5('%[1]s' || n) FROM generate_series(1, %[2]s) n`, name, tableRows), "VACUUM FREEZE public."+name)
		if len(c.Nodes) == 1 {
			c.awaitAllVisible("public." + name)
		}
	}
	c.flushPages()
}

// awaitAllVisible fills the visibility map, a single node's only evidence of a missing page.
// An older snapshot in the same database keeps a vacuum from doing that.
func (c fixture) awaitAllVisible(table string) {
	c.Eventually("the visibility map of "+table, func() error {
		left := c.Primary().Exec(clustertest.AppUser, "VACUUM FREEZE "+table, "SELECT relpages - relallvisible FROM pg_class WHERE oid = '"+table+"'::regclass")
		if left != "0" {
			return fmt.Errorf("%s pages are not all-visible", left)
		}
		return nil
	})
}

func (c fixture) flushPages() {
	primary := c.Primary()
	lsn := primary.Exec("postgres", "CHECKPOINT", "SELECT pg_current_wal_flush_lsn()")
	for _, m := range c.AwaitHealthy().Members {
		if n := c.Node(m.Node); n != primary && m.Role != api.RoleWitness {
			c.awaitTrue(n, "SELECT pg_last_wal_replay_lsn() >= '"+lsn+"'")
			n.Exec("postgres", "CHECKPOINT")
		}
	}
}

// damageRelation applies a fault to a file of a relation, named as in t or t_vm, in place.
func (c fixture) damageRelation(n *clustertest.Node, relation string, fault pageFault) {
	c.t.Helper()
	pathOf := func(name string) string {
		name, isMap := strings.CutSuffix(name, "_vm")
		path := filepath.Join(n.DataDir(), n.Exec(clustertest.AppUser, "SELECT pg_relation_filepath('"+name+"')"))
		if isMap {
			path += "_vm"
		}
		return path
	}
	path := pathOf(relation)
	file, err := os.ReadFile(path)
	other, otherErr := os.ReadFile(pathOf("public.other"))
	c.must(errors.Join(err, otherErr))
	if file = fault(file, other); file == nil {
		c.must(os.Remove(path))
		return
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	c.must(err)
	_, err = f.Write(file)
	c.must(errors.Join(err, f.Truncate(int64(len(file))), f.Close()))
}

func (c fixture) checkPages(code int, args ...string) string {
	c.t.Helper()
	r := c.Primary().Run(append([]string{"pages", "check"}, args...)...)
	if r.Code != code {
		c.t.Fatalf("pages check: want exit code %d, got %s", code, r)
	}
	return r.Stdout
}

var printedStep = regexp.MustCompile(`(?m)^  \d\. holdfast (.*)$`)

// follow runs the printed steps, and returns the last one's output.
func (c fixture) follow(procedure string) (out string) {
	c.t.Helper()
	c.t.Log(procedure)
	for _, step := range printedStep.FindAllStringSubmatch(procedure, -1) {
		r := c.Nodes[0].Run(strings.Fields(step[1])...)
		out = r.Stdout
		if r.Code != 0 && (r.Code != 3 || strings.HasPrefix(step[1], "pages repair")) {
			c.t.Fatalf("%s: %s", step[1], r)
		}
	}
	return out
}

// awaitSound waits until every member has passed a check, and reads the tables there.
func (c fixture) awaitSound(tables ...string) {
	c.t.Helper()
	c.Await("sound members", func(s api.Status) bool {
		return !slices.ContainsFunc(s.Members, func(m api.Member) bool {
			return m.Pages == nil || m.Pages.Damaged() || m.Pages.Running || m.Pages.Last.Ended.IsZero() || m.Alarms[pagesDamaged] != ""
		})
	})
	c.AwaitHealthy()
	for _, n := range c.Nodes {
		for _, name := range tables {
			c.awaitRows(n, name)
		}
	}
}

func (c fixture) awaitRows(n *clustertest.Node, table string) {
	c.t.Helper()
	c.Eventually("the rows of "+table+" on "+n.Name, func() error {
		rows, err := n.Query(clustertest.AppUser, fmt.Sprintf("SELECT count(*) FROM public.%[1]s WHERE v = md5('%[1]s' || id)", table))
		if err == nil && rows[0] != tableRows {
			err = fmt.Errorf("%s are intact", rows[0])
		}
		return err
	})
}

func (c fixture) lastBackupMember() string {
	c.t.Helper()
	a, err := archive.OpenURL(c.t.Context(), archive.Options{Options: bucket.Options{URL: c.AwaitHealthy().Archive.URL}})
	c.must(err)
	catalog, err := a.Load(c.t.Context(), 0)
	c.must(err)
	return basebackup.MemberOf(catalog.Backups[len(catalog.Backups)-1])
}

// TestDamagedPages damages the primary and a standby in different pages. Both are rebuilt from the
// one sound member, and no row is lost.
func TestDamagedPages(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPagesCluster(t, clustertest.Options{})
	c.needConsent()
	c.createTables("t", "u")
	a, b := c.Primary(), c.Standbys()[0]
	a.MustRun("pause") // holds the rebuild back
	c.damageRelation(a, "public.t", zeroBlock)
	c.damageRelation(b, "public.u", flipBytes)
	procedure := c.checkPages(3)
	c.wantText(a.MustRun("status"), "Pages: DAMAGED on "+a.Name+", "+b.Name, "damaged pages on "+b.Name+": table public.u in database app", "is zeroed")
	if r := a.Run("switchover", b.Name, "--yes"); r.Code == 0 || !strings.Contains(r.Stderr, "damaged pages in table public.u") {
		t.Fatalf("a switchover to the damaged standby: %s", r)
	}
	if r := a.Run("cluster", "leave", c.Standbys()[1].Name, "--yes"); r.Code != 4 || !strings.Contains(r.Stderr, "only good copy") {
		t.Fatalf("removing the only sound member: %s", r)
	}
	a.MustRun("resume")
	c.Await("a rebuild beside the damaged primary", func(s api.Status) bool {
		return s.FailoverReady && len(s.S) == 2 && slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Node == b.Name && !m.Pages.Damaged() })
	})
	if c.Primary() != a {
		t.Fatal("the primary has switched over without consent")
	}
	a.MustRun("pause") // or it would now switch over by itself
	a.Exec(clustertest.AppUser, "DROP TABLE public.cache")
	c.follow(procedure)
	a.MustRun("resume")
	c.awaitSound("t", "u")
}

// needConsent keeps a damaged primary from switching over by itself.
func (c fixture) needConsent() {
	c.Primary().Exec(clustertest.AppUser, "CREATE UNLOGGED TABLE public.cache AS SELECT 1")
}

func TestDamagedPrimarySwitchesOverOnce(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPagesCluster(t, clustertest.Options{})
	c.createTables("t")
	a := c.Primary()
	c.damageRelation(a, "public.t", zeroBlock)
	c.checkPages(3, a.Name)
	c.Await("a switchover", func(s api.Status) bool { return s.Open && s.Primary != a.Name })
	c.awaitSound("t")

	a.StopAgent() // it must remember
	a.Start()
	c.createTables("u")
	b := c.Primary()
	c.damageRelation(b, "public.u", zeroBlock)
	c.checkPages(3, b.Name)
	b.Run("pages", "check", a.Name)
	time.Sleep(4 * time.Second)
	if c.Primary() != b {
		t.Fatal("the successor has switched over too")
	}
	c.follow(b.Run("pages", "status").Stdout)
	c.awaitSound("t", "u")
}

// TestKindsOfDamage gives each member other damage, so that only a repair of single pages helps.
func TestKindsOfDamage(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPagesCluster(t, clustertest.Options{})
	a, b, third := c.Primary(), c.Standbys()[0], c.Standbys()[1]
	a.Exec(clustertest.AppUser, "CREATE TABLE public.big AS SELECT string_agg(md5(n::text), '') v FROM generate_series(1, 5000) n")
	a.Exec(clustertest.AppUser, "SET allow_in_place_tablespaces = on", "CREATE TABLESPACE s LOCATION ''", "CREATE TABLE public.placed TABLESPACE s AS SELECT generate_series(1, 5000)")
	tables := []string{"t1", "t2", "t3", "t4", "t5", "t6", "dropped", "rewritten"}
	c.createTables(tables...)
	c.Eventually("a visibility map", func() error { // the standbys' feedback holds VACUUM back for a moment
		// The primary creates the file even if it sets no bit, and then logs nothing.
		a.Exec(clustertest.AppUser, "VACUUM public.t5")
		if b.Exec(clustertest.AppUser, "SELECT pg_relation_size('public.t5', 'vm')") == "0" {
			return errors.New("it is empty")
		}
		return nil
	})
	c.flushPages()
	c.checkPages(0)
	toast := a.Exec(clustertest.AppUser, "SELECT reltoastrelid::regclass FROM pg_class WHERE relname = 'big'")
	for _, d := range []struct {
		n        *clustertest.Node
		relation string
		fault    pageFault
	}{
		{a, "public.t1", foreignBlock}, {a, "public.t2_pkey", zeroBlock}, {a, "public.dropped", zeroBlock}, {a, "public.rewritten_pkey", flipBytes},
		{b, "public.t3", cutFile}, {b, "public.t4", removeFile}, {b, "public.t5_vm", flipBytes}, {b, toast, garbageBlock}, {b, "public.t6", foreignBlock},
		{third, "pg_description", flipBytes}, {third, "public.placed", zeroBlock},
	} {
		c.damageRelation(d.n, d.relation, d.fault)
	}
	c.wantText(c.checkPages(3), "a: table public.t1 in database app: block 2", "a: index public.t2_pkey", "b: table public.t3 in database app: block 3",
		"is in a missing file", "b: the visibility map of table public.t5", "b: TOAST of table public.big", "c: table pg_catalog.pg_description", "c: table public.placed")
	if r := a.Run("reinit", b.Name); r.Code != 4 {
		t.Fatalf("reinit without a sound member: %s", r)
	}
	b.StopAgent()
	b.Start()
	c.Await("the alarm after a restart", func(s api.Status) bool {
		return s.Members[1].Answers && (s.Members[1].Alarms[pagesDamaged] != "" || c.fail("the restart cleared the alarm"))
	})
	a.Exec(clustertest.AppUser, "DROP TABLE public.dropped, public.placed", "REINDEX TABLE public.rewritten", "DROP TABLESPACE s")
	c.flushPages() // a standby does not start with an in-place tablespace
	c.Await("two findings fewer", func(s api.Status) bool { return len(s.Members[0].Pages.Damage) == 2 })
	next := c.follow(a.Run("pages", "status").Stdout)
	c.Await("sound standbys", func(s api.Status) bool { return s.FailoverReady && len(s.S) == 2 })
	c.follow(next) // the primary then switches over by itself
	c.awaitSound(tables[:6]...)
	c.checkPages(0)
}

func (c fixture) fail(why string) bool {
	c.t.Fatal(why)
	return false
}

// TestDamageAndBackups lets a verification and a query find the damage, without a scheduled check.
func TestDamageAndBackups(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPagesCluster(t, clustertest.Options{Nodes: []string{"a", "b", "c", "r,reader"}, InitFlags: []string{"--archive", t.TempDir()}, VerifyBackups: true})
	c.Await("a verified backup", func(s api.Status) bool { return !s.Archive.LastVerified.IsZero() })
	c.createTables("t")
	a := c.Primary()
	a.MustRun("pause")
	a.MustRun("backup", "create")
	taker := c.Node(c.lastBackupMember())
	c.damageRelation(taker, "public.t", garbageBlock) // its backup fails, unless replay replaces the page
	a.MustRun("backup", "create")
	bad := c.AwaitHealthy().Archive.LastBackupID
	if c.lastBackupMember() == taker.Name {
		if r := a.Run("backup", "verify"); r.Code != 3 {
			t.Fatalf("backup verify: %s", r)
		}
		c.awaitBackupAfter(bad)
	}
	c.awaitAlarm(pagesDamaged, true)
	a.MustRun("backup", "create")
	if c.lastBackupMember() == taker.Name {
		t.Errorf("the damaged %s took another backup", taker.Name)
	}
	reader := c.Node("r")
	c.damageRelation(reader, "public.t", flipBytes)
	reader.Kill() // empties its buffers
	reader.Start()
	c.Eventually("a query's error to raise the alarm", func() error {
		_, _ = reader.Query(clustertest.AppUser, "SELECT count(v) FROM public.t")
		if s, err := reader.Status(); err != nil || s.Members[3].Alarms[pagesDamaged] == "" {
			return errors.New("no alarm")
		}
		return nil
	})
	a.MustRun("resume")
	c.awaitSound("t")
}

// TestLostWriteOnBothStandbys loses a DELETE, which changes only a row's header. The majority is wrong.
func TestLostWriteOnBothStandbys(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPagesCluster(t, clustertest.Options{})
	c.createTables("t")
	a := c.Primary()
	a.MustRun("pause")
	var old []byte
	c.damageRelation(a, "public.t", func(file, _ []byte) []byte { old = bytes.Clone(file); return file })
	a.Exec(clustertest.AppUser, "DELETE FROM public.t WHERE id = 5")
	c.flushPages()
	for _, n := range c.Standbys() {
		c.damageRelation(n, "public.t", func(_, _ []byte) []byte { return old })
	}
	out := c.checkPages(3)
	c.wantText(out, "b: table public.t", "c: table public.t", "lacks a change")
	if strings.Contains(out, "a: table") {
		t.Errorf("the sound primary is outvoted:\n%s", out)
	}
}

// TestSuspectBackup zeroes a page, which no verification notices, on the member that takes the backups.
func TestSuspectBackup(t *testing.T) {
	testenv.SkipUnlessLong(t)
	dir := t.TempDir()
	c := newPagesCluster(t, clustertest.Options{InitFlags: []string{"--archive", dir}})
	c.awaitBackupAfter("")
	c.createTables("t")
	a := c.Primary()
	a.MustRun("backup", "create")
	c.checkPages(0)
	c.damageRelation(c.Node(c.lastBackupMember()), "public.t", zeroBlock)
	created := a.MustRun("backup", "create") // it has its member look at the page
	c.wantText(created, "Warning: it may hold a damaged page")
	bad := regexp.MustCompile(`\d{8}T\d{6}`).FindString(created)
	c.awaitAlarm(pagesDamaged, true)
	c.Await("a backup from a sound member", func(s api.Status) bool { return s.Archive.LastBackupID > bad })
	if r := a.Run("backup", "verify", bad, "--checksums-only"); r.Code != 3 || !strings.Contains(r.Stdout, "NOT proven") {
		t.Errorf("the verification of a suspect backup: %s", r)
	}
	c.awaitSound("t")
	list := a.MustRun("backup", "list")
	if strings.Count(list, "SUSPECT") != 1 || !regexp.MustCompile(bad+".*SUSPECT").MatchString(list) {
		t.Errorf("only %s should be suspect:\n%s", bad, list)
	}
	archived, err := archive.OpenURL(t.Context(), archive.Options{Options: bucket.Options{URL: c.AwaitHealthy().Archive.URL}})
	c.must(err)
	catalog, err := archived.Load(t.Context(), 0)
	c.must(err)
	c.must(archived.DeleteBackup(t.Context(), catalog.Backups[len(catalog.Backups)-1].ID)) // the suspect one is now the newest
	from := "--from=" + c.AwaitHealthy().Archive.URL
	if err := c.restoreElsewhere([]string{from}, fact("SELECT count(*) = "+tableRows+" FROM public.t WHERE v = md5('t' || id)")); err != nil {
		t.Error(err)
	}
}

// newTruncatedTable returns a cluster whose page check has found public.t truncated, and that node.
func newTruncatedTable(t *testing.T) (fixture, *clustertest.Node) {
	c := newPagesCluster(t, clustertest.Options{})
	c.createTables("t")
	a := c.Primary()
	c.needConsent()
	c.damageRelation(a, "public.t", cutFile)
	a.MustRun("cluster", "stop") // empties the buffers
	a.MustRun("cluster", "start")
	c.checkPages(3)
	c.Await("the standbys' checks", func(s api.Status) bool {
		return !slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Pages.Running })
	})
	return c, a
}

// TestReusedHole lets the primary extend a truncated table, which overwrites the standbys' rows.
func TestReusedHole(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c, a := newTruncatedTable(t)
	c.Primary().Exec(clustertest.AppUser, "INSERT INTO public.t SELECT n, md5(n::text) FROM generate_series(10000, 16000) n")
	a.MustRun("switchover", "--yes") // its rebuild follows at once
	c.awaitAlarm("rows-lost", true)
	c.wantText(a.MustRun("status"), "table public.t in database app", "--to-time")
	c.wantText(c.Primary().MustRun("acknowledge", "rows-lost"), "Acknowledged rows-lost on "+a.Name, "table public.t")
	c.awaitAlarm("rows-lost", false)
}

// TestZeroedRoles causes no error in Postgres's log but a refused login.
func TestZeroedRoles(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPagesCluster(t, clustertest.Options{})
	c.createTables()
	a := c.Primary()
	c.damageRelation(a, "pg_authid", func(file, _ []byte) []byte { clear(file[:pageSize]); return file })
	if _, err := pgconn.Connect(t.Context(), a.AppDSN()+" user=absent"); err == nil {
		t.Fatal("an unknown role has logged in")
	}
	c.awaitAlarm(pagesDamaged, true)
}

// TestZeroedRolesAtARestart locks the agent out, which must not make it write into the zeroed page.
func TestZeroedRolesAtARestart(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPagesCluster(t, clustertest.Options{})
	c.createTables()
	a := c.Primary()
	want := a.Exec("postgres", rolesSQL)
	pid, err := strconv.Atoi(a.Exec("postgres", "SELECT split_part(pg_read_file('postmaster.pid'), E'\\n', 1)"))
	c.damageRelation(a, "pg_authid", func(file, _ []byte) []byte { clear(file[:pageSize]); return file })
	c.must(errors.Join(err, syscall.Kill(pid, syscall.SIGKILL)))
	c.Await("a new primary", func(s api.Status) bool { return s.Open && s.Primary != a.Name })
	if got := c.Primary().Exec("postgres", rolesSQL); got != want {
		t.Fatalf("roles = %s, want %s", got, want)
	}
	c.awaitRoles(a, want)
}

const rolesSQL = "SELECT string_agg(rolname, ',' ORDER BY rolname) FROM pg_authid WHERE rolname <> 'holdfast_explain'" // the agent may create that one at any time

func (c fixture) awaitRoles(n *clustertest.Node, want string) {
	c.t.Helper()
	c.Eventually("a login on "+n.Name, func() error { _, err := n.Query("postgres", rolesSQL); return err })
	c.Await("both standbys back", func(s api.Status) bool { return len(s.S) == 2 && s.FailoverReady })
	if got := n.Exec("postgres", rolesSQL); got != want {
		c.t.Errorf("roles on %s = %s, want %s", n.Name, got, want)
	}
}

// TestZeroedRolesOnAStandby locks out the page check too.
func TestZeroedRolesOnAStandby(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPagesCluster(t, clustertest.Options{})
	c.createTables()
	b := c.Standbys()[0]
	want := b.Exec("postgres", rolesSQL)
	pid, err := strconv.Atoi(b.Exec("postgres", "SELECT split_part(pg_read_file('postmaster.pid'), E'\\n', 1)"))
	c.damageRelation(b, "pg_authid", func(file, _ []byte) []byte { clear(file[:pageSize]); return file })
	former := b.Incarnation()
	c.must(errors.Join(err, syscall.Kill(pid, syscall.SIGKILL)))
	b.AwaitRebuild(former)
	c.awaitRoles(b, want)
	c.Await("the damage to be recorded as gone", func(s api.Status) bool {
		return slices.ContainsFunc(s.Members, func(m api.Member) bool {
			return m.Node == b.Name && m.Pages != nil && !m.Pages.Damaged() && m.Pages.Latest.File == "global/1260"
		})
	})
}

// TestHangingReplay freezes the replay of the standby that an election would take by its name.
func TestHangingReplay(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPagesCluster(t, clustertest.Options{})
	a, b, third := c.Primary(), c.Standbys()[0], c.Standbys()[1]
	pid, err := strconv.Atoi(b.Exec("postgres", "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'"))
	c.must(errors.Join(err, syscall.Kill(pid, syscall.SIGSTOP)))
	a.Exec(clustertest.AppUser, "CREATE TABLE public.t ()")
	c.Await("a failover that is not ready", func(s api.Status) bool { return strings.Contains(s.FailoverReason, "stands still") })
	third.Signal(syscall.SIGSTOP) // only b gets the next commit, so it must be promoted
	a.Exec(clustertest.AppUser, "CREATE TABLE public.u AS SELECT generate_series(1, 100000)")
	a.Kill()
	third.Kill()
	third.Start()
	c.Await("a new primary", func(s api.Status) bool { return s.Open && s.Primary != a.Name })
	c.Primary().Exec(clustertest.AppUser, "INSERT INTO public.u VALUES (100001)")
	a.Start()
	c.AwaitHealthy()
	for _, n := range c.Nodes {
		c.Eventually("every row on "+n.Name, func() error {
			got, err := n.Query(clustertest.AppUser, "SELECT concat_ws(' ', count(*), count(DISTINCT generate_series), (SELECT count(*) FROM public.t)) FROM public.u")
			if err == nil && got[0] != "100001 100001 0" {
				err = fmt.Errorf("the counts are %s", got[0])
			}
			return err
		})
	}
}

func TestDamageOnSingleNode(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPagesCluster(t, clustertest.Options{Nodes: []string{"a"}})
	c.createTables("t1", "t2", "t3", "t4")
	a := c.Primary()
	for table, fault := range map[string]pageFault{"t1": zeroBlock, "t2": cutFile, "t3": removeFile, "t4": flipBytes} {
		c.damageRelation(a, "public."+table, fault)
	}
	c.wantText(c.checkPages(3), "public.t1", "public.t2", "public.t3", "public.t4", "No other member has a copy")
	a.Exec(clustertest.AppUser, "DROP TABLE public.t1, public.t2, public.t3, public.t4")
	c.awaitSound()
}

// TestNoFalseDamage checks without a pause while relations are written, truncated, rewritten and dropped.
func TestNoFalseDamage(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPagesCluster(t, clustertest.Options{})
	c.add("page_check", "every: 1s")
	c.reload()
	load := c.StartLoad()
	for round := 0; round < 6 || c.AwaitHealthy().Members[0].Pages.Checks < 4; round++ {
		c.Primary().Exec(clustertest.AppUser,
			"CREATE TABLE public.w (id serial PRIMARY KEY, v text, a int[], p point, r int4range)", "CREATE UNLOGGED TABLE public.un AS SELECT generate_series(1, 5000)",
			"INSERT INTO public.w (v, a, p, r) SELECT md5(n::text), ARRAY[n, n % 7], point(n, n % 9), int4range(n, n + 5) FROM generate_series(1, 8000) n",
			"CREATE INDEX ON public.w USING gin (a)", "CREATE INDEX CONCURRENTLY ON public.w USING gist (p)", "CREATE INDEX ON public.w USING hash (v)",
			"CREATE INDEX ON public.w USING brin (id)", "CREATE INDEX ON public.w USING spgist (r)", "UPDATE public.w SET v = v || 'x' WHERE id % 3 = 0", "VACUUM public.w")
		c.flushPages()
		c.Primary().Exec(clustertest.AppUser, "DELETE FROM public.w WHERE id > 1000 OR id % 3 = 0", "SELECT count(*) FROM public.w WHERE id BETWEEN 1 AND 2000", "VACUUM public.w")
		if round%2 == 0 {
			c.checkPages(0)
		} else if round == 3 {
			c.failOver()
		}
		c.Primary().Exec(clustertest.AppUser, "VACUUM FULL pg_class", "TRUNCATE public.w", "DROP TABLE public.w, public.un", "DROP DATABASE IF EXISTS d", "CREATE DATABASE d")
	}
	load.Verify()
	for _, m := range c.AwaitHealthy().Members {
		if m.Pages.Found > 0 {
			t.Errorf("%s reported %s", m.Node, m.Pages.Latest)
		}
	}
}

// TestDamageWithoutChecksums also resumes a scheduled check, and joins a member beside the damaged primary.
func TestDamageWithoutChecksums(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPagesCluster(t, clustertest.Options{})
	a := c.Primary()
	a.MustRun("cluster", "stop")
	for _, n := range c.Nodes {
		c.must(c.asOwnerOf(n.DataDir(), "pg_checksums", "--disable", "-D", n.DataDir()))
	}
	a.MustRun("cluster", "start")
	c.needConsent()
	c.createTables("t")
	c.damageRelation(a, "public.t", flipBytes)
	a.EditConfig(func(text string) string { return strings.Replace(text, "rate: 500MB", "rate: 10MB\n  every: 1s", 1) })
	a.MustRun("config", "reload")
	c.awaitAlarm(pagesDamaged, true)
	restarted := time.Now()
	a.MustRun("pause")
	a.StopAgent()
	a.Start()
	s := c.Await("the end of the check", func(s api.Status) bool { return s.Open && s.Members[0].Pages != nil && s.Members[0].Pages.Checks > 0 })
	if began := s.Members[0].Pages.Last.Began; began.After(restarted) {
		t.Errorf("the check began anew at %s", began)
	}
	a.MustRun("resume")
	c.wantText(a.MustRun("status"), "Pages: DAMAGED on a; data checksums are off", "table public.t", "differs from")
	d := c.AddNode("d")
	c.StartJoin("d")
	c.AwaitMembers("a", "b", "c", "d")
	c.awaitRows(d, "t")
}

// asOwnerOf runs a PostgreSQL program as the user who owns dir.
func (c fixture) asOwnerOf(dir, program string, args ...string) error {
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(c.t.Context(), filepath.Join(c.BinDir, program), args...)
	if owner := info.Sys().(*syscall.Stat_t); int(owner.Uid) != os.Geteuid() {
		cmd.Dir, cmd.SysProcAttr = dir, &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: owner.Uid, Gid: owner.Gid}}
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", program, err, out)
	}
	return nil
}
