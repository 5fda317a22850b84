package backup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// pg_basebackup skips a symbolic link with a warning, and exits with 0.
func TestCloneRefusesLinkedFiles(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPatientCluster(t, clustertest.Options{})
	c.Bootstrap()
	a, b := c.Primary(), c.Standbys()[0]
	a.Exec(clustertest.AppUser, "CREATE TABLE public.t AS SELECT generate_series(1, 500)", "CHECKPOINT")
	table, moved := a.Exec(clustertest.AppUser, "SELECT pg_relation_filepath('public.t')"), filepath.Join(a.Dir(), "moved")
	incarnation := func() string {
		text, _ := os.ReadFile(filepath.Join(b.DataDir(), "holdfast.incarnation"))
		return string(text)
	}
	for _, name := range []string{table, filepath.Dir(table)} {
		c.AwaitHealthy()
		before, path := incarnation(), filepath.Join(a.DataDir(), name)
		c.must(os.Rename(path, moved))
		c.must(os.Symlink(moved, path))
		a.MustRun("reinit", b.Name)
		c.Eventually("the refusal in status", func() error {
			if text := a.Run("status").Stdout; !strings.Contains(text, name+" is a symbolic link on "+a.Name+", and a clone would lack") {
				return fmt.Errorf("status says:\n%s", text)
			}
			return nil
		})
		if incarnation() != before {
			t.Errorf("%s installed a clone without %s", b.Name, name)
		}
		c.must(os.Remove(path))
		c.must(os.Rename(moved, path))
		c.Await("the clone", func(api.Status) bool { return incarnation() != before })
		c.AwaitHealthy()
		if rows := b.Exec(clustertest.AppUser, "SELECT count(*) FROM public.t"); rows != "500" {
			t.Errorf("the clone has %s rows", rows)
		}
	}
}

func TestStopWithArchiveCommandBacklog(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPatientCluster(t, clustertest.Options{})
	dir := c.sharedDir("wal")
	fault := func(script string) { c.must(os.WriteFile(filepath.Join(dir, "fault"), []byte(script), 0o644)) }
	fault("")
	c.add("postgres", "settings:", "  archive_command: sh "+dir+"/fault && cp %p "+dir+"/%f")
	c.Bootstrap()
	a := c.Primary()
	commit := func() (segment string) {
		return filepath.Join(dir, a.Exec("postgres", "SELECT pg_walfile_name(pg_logical_emit_message(true, 'test', ''))"))
	}
	for _, script := range []string{"exit 1", "sleep 60"} {
		fault(script)
		segment := commit()
		c.wantText(a.Run("cluster", "stop").String(), "exit code 2", "is stopped", "archive_command has not archived the WAL from "+filepath.Base(segment))
		c.awaitAlarmText("archive_command has not archived")
		fault("")
		a.MustRun("cluster", "start")
		c.Eventually("the backlog in the archive", func() error { _, err := os.Stat(segment); return err })
		c.Await("no alarm", func(s api.Status) bool { return len(archiveAlarms(s)) == 0 })
		c.AwaitHealthy()
	}
	// A command that works is given the time to archive the last segment, even a slow one.
	for _, script := range []string{"", "sleep 1"} {
		fault(script)
		segment := commit()
		a.MustRun("cluster", "stop")
		_, err := os.Stat(segment)
		c.must(err)
		a.MustRun("cluster", "start")
		c.AwaitHealthy()
	}
}

func TestUnmountedCopy(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := share{fixture: newPatientCluster(t, clustertest.Options{})}
	c.dir = c.sharedDir("share")
	a, b, path := c.Node("a"), c.Node("b"), filepath.Join(c.Dir, "mnt")
	c.add("archive", "url: file://"+c.sharedDir("first"), "copy_to: {url: 'file://"+path+"/archive', interval: 1s}")
	for _, n := range c.Nodes {
		if !c.ownDisk(n, path) {
			t.Skip("needs the right to mount")
		}
		c.mount(n, n != b)
	}
	c.Bootstrap()
	c.load = c.StartLoad()
	c.awaitBackupAfter("")
	checkCopy := func() {
		t.Helper()
		acks := c.load.Acks()
		c.awaitArchived()
		now := time.Now()
		c.Await("the copy", func(s api.Status) bool { return s.Archive.LastCopy.After(now) })
		c.awaitNoAlarm()
		c.must(c.restoreElsewhere([]string{"--from", c.path("")}, hasWrites(acks)))
	}
	checkCopy()
	a.MustRun("switchover", "b")
	c.awaitAlarmText("sees the cluster's archive there")
	c.awaitAlarm("archive-copy-failing", true)
	c.wantEntries(filepath.Join(b.Dir(), "local"))
	c.mount(b, true)
	checkCopy()

	// The copy is lost on every member.
	c.must(os.Rename(c.path(""), filepath.Join(c.Dir, "lost")))
	c.awaitAlarmText("--new-archive")
	c.wantEntries(c.dir)
	b.MustRun("backup", "create", "--new-archive")
	checkCopy()
}

// A session that lowers synchronous_commit commits without standbys, but its WAL is not archived.
func TestWALThatWaitsForTheQuorum(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newShare(t, clustertest.Options{InitFlags: []string{"--mode", "required"}})
	a, standbys := c.Primary(), c.Standbys()
	c.awaitNoAlarm()
	for _, n := range standbys {
		a.MustRun("fence", n.Name, "--yes")
	}
	a.Exec(clustertest.AppUser, "SET synchronous_commit = local", "CREATE TABLE public.alone AS SELECT 1")
	committed := time.Now()
	c.Await("the alarm", func(s api.Status) bool { return len(archiveAlarms(s)) > 0 })
	c.awaitAlarmText("waits for the synchronous standbys")
	age := time.Since(committed)
	s := c.Await("the lag", func(s api.Status) bool { return s.Archive.LagSeconds != nil })
	if lag := *s.Archive.LagSeconds; lag < age.Seconds()-0.25 {
		t.Errorf("the lag is %.2f s, but a commit has waited for %s", lag, age)
	}
	for _, n := range standbys {
		a.MustRun("unfence", n.Name)
	}
	c.checkPromise("SELECT count(*) = 1 FROM public.alone")
}

func TestUnloggedTablesAreNamedOnLeaveAndStop(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPatientCluster(t, clustertest.Options{Nodes: []string{"a", "b", "c", "d"}})
	c.Bootstrap()
	c.Primary().Exec(clustertest.AppUser, "CREATE UNLOGGED TABLE public.cache (n int)")
	fill := func() *clustertest.Node {
		n := c.Node(c.AwaitHealthy().Primary)
		n.Exec(clustertest.AppUser, "INSERT INTO public.cache VALUES (1)")
		return n
	}
	const warning = "empties these unlogged tables: app.public.cache."
	n, standby := fill(), c.Standbys()[0]
	if text := standby.Run("node", "stop").String(); !strings.HasPrefix(text, "exit code 0") || strings.Contains(text, "unlogged") {
		t.Errorf("stopping a standby: %s", text)
	}
	standby.Start()
	c.AwaitHealthy()
	c.wantText(c.answerNo(n, "cluster leave "+n.Name), warning, "nothing was done", "exit status 4")
	c.wantText(standby.Run("cluster", "leave", n.Name).String(), "exit code 4", warning)
	c.wantText(standby.Run("cluster", "leave", n.Name, "--yes").String(), "exit code 0", warning)
	n.AwaitExit()
	c.wantText(fill().Run("node", "stop").String(), "exit code 0", warning, "Switched over")
}

// The cluster adopts the timeline of a standby that was promoted behind its agent's back.
func TestArchiveAcrossAManualPromotion(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, nodes := range [][]string{{"a", "b", "w,witness"}, {"a", "b", "c"}} {
		t.Run(nodes[2], func(t *testing.T) {
			c := newCluster(t, clustertest.Options{Nodes: nodes, InitFlags: []string{"--archive", t.TempDir()}})
			c.Bootstrap()
			load := c.StartLoad()
			first := c.awaitBackupAfter("").Archive
			former, standbys := c.Node(c.AwaitHealthy().Primary), c.Standbys()
			for _, n := range standbys {
				n.SignalAgent(syscall.SIGSTOP)
			}
			former.Kill()
			for _, n := range standbys {
				n.Exec("postgres", "SELECT pg_promote()")
				n.Exec(clustertest.AppUser, "SET synchronous_commit = local",
					"CREATE TABLE public.on_"+n.Name+" AS SELECT 1", "SELECT pg_switch_wal()", "INSERT INTO public.on_"+n.Name+" VALUES (2)")
			}
			for _, n := range standbys {
				n.SignalAgent(syscall.SIGCONT)
			}
			load.AwaitWrites()
			adopted := fact("SELECT count(*) = 2 FROM public.on_" + c.Primary().Name)
			check := func(flags ...string) {
				t.Helper()
				acks := load.Acks()
				c.awaitArchived()
				c.awaitNoAlarm()
				c.must(c.restoreElsewhere(append(flags, "--from", first.URL), hasWrites(acks), adopted))
			}
			check("--backup", first.LastBackupID)
			former.Start()
			c.AwaitHealthy()
			former.MustRun("switchover", former.Name)
			c.AwaitHealthy()
			former.MustRun("backup", "create")
			check()
			check("--backup", first.LastBackupID)
			former.MustRun("backup", "verify", "--checksums-only")
			load.Verify()
		})
	}
}

// After a cold start only the primary has the unarchived WAL, and it first looks for another writer.
func TestSwitchoverToACloneAfterAColdStart(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCluster(t, clustertest.Options{})
	dir := filepath.Join(c.Dir, "archive")
	c.add("archive", "url: file://"+dir)
	c.Bootstrap()
	first := c.awaitBackupAfter("").Archive.LastBackupID
	primary, clone := c.Primary(), c.Standbys()[0]
	c.must(os.Rename(dir, dir+".away"))
	for _, table := range []string{"one", "two"} {
		primary.Exec(clustertest.AppUser, "CREATE TABLE public."+table+" ()")
		primary.Exec("postgres", "SELECT pg_switch_wal()")
	}
	primary.Exec("postgres", "CHECKPOINT")
	clone.Kill()
	c.Await("one synchronous standby", func(s api.Status) bool { return len(s.S) == 1 })
	for _, n := range c.Nodes {
		n.Kill()
	}
	c.must(errors.Join(os.RemoveAll(dir), os.Rename(dir+".away", dir), os.RemoveAll(clone.DataDir())))
	for _, n := range c.Nodes {
		n.Start()
	}
	c.Await("the clone", func(s api.Status) bool { return s.Open && slices.Contains(s.S, clone.Name) })
	c.Eventually("the switchover", func() error {
		if r := clone.Run("switchover", clone.Name); r.Code != 0 {
			return errors.New(r.Stderr)
		}
		return nil
	})
	clone.Exec(clustertest.AppUser, "CREATE TABLE public.three ()")
	c.awaitArchived()
	if list := clone.MustRun("backup", "list"); strings.Contains(list, "Gap") {
		t.Errorf("the archive has a gap:\n%s", list)
	}
	// The first backup reaches the end only through the segments that the clone never had.
	from := []string{"--from=file://" + filepath.Join(dir, clustertest.Name), "--backup", first}
	c.must(c.restoreElsewhere(from, "SELECT count(*) = 3 FROM pg_tables WHERE tablename IN ('one', 'two', 'three')"))
}

// The command may come before the primary has noticed the loss.
func TestNewArchiveRightAfterTheLoss(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s3 := s3test.Start(t)
	c := newCluster(t, clustertest.Options{InitFlags: s3Flags(s3, s3.Endpoint)})
	c.Bootstrap()
	c.awaitBackupAfter("")
	for round := range 4 {
		c.AwaitHealthy()
		if round%2 == 0 {
			c.Primary().Exec("postgres", "SELECT pg_logical_emit_message(true, 'test', '')")
			c.awaitArchived()
		} else { // a backup ends a segment, so no part of the next one is stored
			c.Primary().MustRun("backup", "create")
		}
		objects, err := bucket.Open(t.Context(), s3.Options("pg"))
		c.must(err)
		all, err := objects.List(t.Context(), "", "")
		c.must(err)
		var keys []string
		for _, o := range all {
			keys = append(keys, o.Key)
		}
		c.must(objects.Delete(t.Context(), keys...))
		c.Primary().MustRun("backup", "create", "--new-archive")
		c.Primary().MustRun("backup", "verify")
	}
}
