package backup

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// smallDisks is a cluster whose members have equal disks, with a client that writes and one that reads.
type smallDisks struct {
	fixture
	archive string
	dsn     string // as holdfast prints it
	load    *clustertest.Load
	epoch   uint64
}

func (c *smallDisks) disk(n *clustertest.Node) string { return filepath.Join(n.Dir(), "disk") }

func newSmallDisks(t *testing.T, mode string, megabytes int) *smallDisks {
	c := &smallDisks{fixture: newCluster(t, clustertest.Options{InitFlags: []string{"--mode", mode}})}
	c.archive = filepath.Join(c.Dir, "archive")
	c.add("archive", "url: file://"+c.archive)
	var hosts []string
	for _, n := range c.Nodes {
		c.must(os.Mkdir(c.disk(n), 0o755))
		if err := unix.Mount("tmpfs", c.disk(n), "tmpfs", 0, fmt.Sprintf("mode=0755,size=%dm", megabytes)); err != nil {
			t.Skip("cannot mount: ", err)
		}
		t.Cleanup(func() { _ = unix.Unmount(c.disk(n), unix.MNT_DETACH) })
		n.EditConfig(strings.NewReplacer(n.DataDir(), filepath.Join(c.disk(n), "pg")).Replace)
		hosts = append(hosts, n.Host)
	}
	c.dsn = c.Nodes[0].AppDSN() + " target_session_attrs=read-write connect_timeout=2 host=" + strings.Join(hosts, ",")
	c.Bootstrap()
	c.awaitBackupAfter("")
	c.load = c.StartLoad()
	c.must(c.app("CREATE TABLE public.events (id bigserial PRIMARY KEY, body text)"))
	c.epoch = c.awaitReady().Epoch
	return c
}

func (c *smallDisks) awaitReady() api.Status {
	c.t.Helper()
	c.AwaitHealthy()
	return c.Await("failover readiness", func(s api.Status) bool { return s.FailoverReady && s.PrimaryAlarm("disk-reserve") == "" })
}

func (c *smallDisks) connect() (*pgx.Conn, error) { return pgx.Connect(c.t.Context(), c.dsn) }

// app runs statements as the application, on a new connection.
func (c *smallDisks) app(statements ...string) error {
	conn, err := c.connect()
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(context.Background()) }()
	for _, s := range statements {
		if _, err := conn.Exec(c.t.Context(), s); err != nil {
			return err
		}
	}
	return nil
}

// keepReading fails the test if a new connection cannot read.
func (c *smallDisks) keepReading() (stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var reader sync.WaitGroup
	var longest time.Duration
	reader.Go(func() {
		for last := time.Now(); wait.Sleep(ctx, 100*time.Millisecond); last = time.Now() {
			if err := c.app("SELECT count(*) FROM public.ledger"); err != nil && ctx.Err() == nil {
				c.t.Errorf("a read failed: %v", err)
				return
			}
			longest = max(longest, time.Since(last))
		}
	})
	c.t.Cleanup(func() { cancel(); reader.Wait() })
	return func() {
		cancel()
		reader.Wait()
		c.t.Logf("longest time between two reads: %s", longest.Round(time.Millisecond))
	}
}

func isRefusal(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.Code == "53100" && strings.Contains(pg.Message, "disk is nearly full")
}

const insertEvents = "INSERT INTO public.events (body) SELECT repeat(md5(random()::text), 30) FROM generate_series(1, %d)"

// fill writes until the cluster refuses, and has nothing more to free.
func (c *smallDisks) fill(rows int) (alarm string) {
	c.t.Helper()
	for refusedAt := (time.Time{}); refusedAt.IsZero() || time.Since(refusedAt) < 8*time.Second; {
		err := c.app(fmt.Sprintf(insertEvents, rows))
		pg, _ := errors.AsType[*pgconn.PgError](err)
		switch {
		case err == nil, pg != nil && pg.Code == "57P01": // a running statement may be ended
			refusedAt = time.Time{}
		case !isRefusal(err):
			c.t.Fatalf("a write failed without a clear error: %v", err)
		case refusedAt.IsZero():
			refusedAt = time.Now()
		default:
			wait.Sleep(c.t.Context(), 100*time.Millisecond)
		}
	}
	s := c.Await("the alarm", func(s api.Status) bool { return s.PrimaryAlarm("disk-reserve") != "" })
	c.logSpace()
	c.t.Log(s.PrimaryAlarm("disk-reserve"))
	return s.PrimaryAlarm("disk-reserve")
}

func (c *smallDisks) logSpace() {
	for _, n := range c.Nodes {
		var st unix.Statfs_t
		c.must(unix.Statfs(c.disk(n), &st))
		segments, _ := filepath.Glob(filepath.Join(c.disk(n), "pg", "pg_wal", "0*"))
		c.t.Logf("%s: %d MB free, %d files of WAL", n.Name, int64(st.Bavail)*st.Bsize>>20, len(segments))
	}
}

// breakArchive puts a file in the place of the archive's directory.
func (c *smallDisks) breakArchive() (repair func()) {
	c.must(os.Rename(c.archive, c.archive+".away"))
	c.Eventually("a broken archive", func() error {
		return errors.Join(os.RemoveAll(c.archive), os.WriteFile(c.archive, nil, 0o600))
	})
	return func() {
		c.must(os.Remove(c.archive))
		c.Eventually("the archive's return", func() error {
			return errors.Join(os.RemoveAll(c.archive), os.Rename(c.archive+".away", c.archive))
		})
	}
}

// verify requires a ready cluster that has held no election, and has lost no commit.
func (c *smallDisks) verify() {
	c.t.Helper()
	c.load.AwaitWrites()
	if s := c.awaitReady(); s.Epoch != c.epoch {
		c.t.Errorf("the epoch went from %d to %d", c.epoch, s.Epoch)
	}
	c.load.Verify()
	c.logSpace()
}

func (c *smallDisks) enlarge(megabytes int) {
	for _, n := range c.Nodes {
		c.resize(n, megabytes)
	}
}

func (c *smallDisks) resize(n *clustertest.Node, megabytes int) {
	c.must(unix.Mount("", c.disk(n), "", unix.MS_REMOUNT, fmt.Sprintf("size=%dm", megabytes)))
}

func TestFullDisksRefuseWrites(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newSmallDisks(t, "required", 460)
	stopReading := c.keepReading()
	open, err := c.connect()
	c.must(err)
	defer func() { _ = open.Close(context.Background()) }()
	c.must(c.app("CREATE TABLE public.parent (id int PRIMARY KEY)", "CREATE TABLE public.child (id int REFERENCES public.parent ON DELETE SET NULL)",
		"INSERT INTO public.parent VALUES (1)", "INSERT INTO public.child VALUES (1)"))
	_, err = open.Exec(t.Context(), "BEGIN READ WRITE; SELECT 1")
	c.must(err)

	c.wantText(c.fill(5000), "The largest tables are public.events in app", "grew most", "holdfast disk shrink")
	if _, err := open.Exec(t.Context(), "UPDATE public.parent SET id = 2"); !isRefusal(err) {
		t.Errorf("an open transaction wrote: %v", err)
	}
	if s, _ := c.Primary().Status(); s.Writes().Answer != api.No {
		t.Errorf("status says that writes work: %+v", s.Writes())
	}
	c.must(c.app("DELETE FROM public.parent", "DROP TABLE public.events"))
	c.verify()
	stopReading()
	c.Eventually("the triggers to go", func() error {
		left, err := c.Primary().Query(clustertest.AppUser, "SELECT proname FROM pg_proc WHERE proname ~ '^holdfast' UNION SELECT description FROM pg_shdescription WHERE description ~ 'holdfast'")
		if err == nil && len(left) > 0 {
			err = fmt.Errorf("left: %v", left)
		}
		return err
	})
}

func TestRollbackWaitsForDiskSpace(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newSmallDisks(t, "required", 460)
	c.must(c.app(fmt.Sprintf(insertEvents, 60000)))
	c.load.Stop()
	target := "--to-time=" + time.Now().Format(time.RFC3339Nano)
	c.must(c.app("DELETE FROM public.events WHERE id > 10"))
	wantEvents := func(count int) {
		t.Helper()
		c.awaitReady()
		if got := c.Primary().Exec(clustertest.AppUser, "SELECT count(*) FROM public.events"); got != fmt.Sprint(count) {
			t.Fatalf("there are %s events, want %d", got, count)
		}
	}

	refused := c.Primary().Run("cluster", "rollback", target, "--yes")
	c.wantText(refused.String(), "not enough disk space", "the copy needs about", "must stay free for the running database", "enlarge the disk")
	if refused.Code != 4 {
		t.Errorf("want a refusal: %s", refused)
	}
	wantEvents(10)

	for _, n := range c.Nodes {
		c.must(unix.Mount("", c.disk(n), "", unix.MS_REMOUNT, "size=1500m"))
	}
	c.Primary().MustRun("cluster", "rollback", target, "--yes")
	wantEvents(60000)
}

func TestFullDisks(t *testing.T) {
	testenv.SkipUnlessLong(t)
	exits := map[string]func(*smallDisks){
		"truncate": func(c *smallDisks) { c.must(c.app("TRUNCATE public.events")) },
		"enlarge":  func(c *smallDisks) { c.enlarge(1200) },
		"shrink": func(c *smallDisks) {
			c.must(c.app("DELETE FROM public.events WHERE id % 4 <> 0"))
			const digest = "SELECT count(*) || ' ' || sum(hashtext(id || body)) FROM public.events"
			before := c.Primary().Exec(clustertest.AppUser, digest)
			c.t.Log(c.Primary().MustRun("disk", "shrink", clustertest.AppUser, "events"))
			if after := c.Primary().Exec(clustertest.AppUser, digest); after != before {
				c.t.Errorf("the rows were %s, and are %s", before, after)
			}
		},
	}
	for _, x := range []struct {
		mode, archive, exit string
		rows                int // of a statement
	}{
		{"required", "works", "shrink", 2000}, {"preferred", "works", "enlarge", 200_000},
		{"required", "down", "truncate", 200_000}, {"preferred", "down", "enlarge", 2000},
	} {
		t.Run(x.mode+"/"+x.archive+"/"+x.exit, func(t *testing.T) {
			c := newSmallDisks(t, x.mode, 700)
			stopReading, repair := c.keepReading(), func() {}
			if x.archive == "down" {
				repair = c.breakArchive()
			}
			alarm := c.fill(x.rows)
			if x.archive == "down" {
				c.wantText(alarm, "holdfast disk release-wal")
			}
			exits[x.exit](c)
			c.verify()
			stopReading()
			repair()
			c.awaitArchived()
			for _, n := range c.Nodes {
				if strings.Contains(c.log(n), "releasing unarchived WAL") {
					t.Errorf("%s gave up unarchived WAL", n.Name)
				}
			}
		})
	}
}

func TestReleaseWAL(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newSmallDisks(t, "required", 600)
	if r := c.Primary().Run("disk", "release-wal", "--yes"); r.Code != 4 {
		t.Errorf("WAL was released beside a working archive: %s", r)
	}
	repair := c.breakArchive()
	c.fill(5000)
	c.awaitAlarm("archive-failing", true)
	before := c.awaitBackupAfter("").Archive.LastBackupID
	t.Log(c.Standbys()[0].MustRun("disk", "release-wal", "--yes"))
	c.verify()
	repair()
	c.wantNoWarning(c.awaitBackupAfter(before), "was found damaged")
}

func (c *smallDisks) wantNoWarning(s api.Status, text string) {
	if slices.ContainsFunc(s.Warnings, func(w string) bool { return strings.Contains(w, text) }) {
		c.t.Errorf("status warns: %q", s.Warnings)
	}
}

// The pool must not take the setting behind the refusal for a client's own.
func TestPooledSessionsFollowTheRefusal(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newSmallDisks(t, "required", 460)
	host, port, _ := net.SplitHostPort(c.StartProxy(c.IssueProxy("web"), "--pool", "--pool-size", "1").Listen)
	var sessions []*pgx.Conn
	for range 3 {
		conn, err := pgx.Connect(t.Context(), c.Primary().AppDSN()+" host="+host+" port="+port)
		c.must(err)
		defer func() { _ = conn.Close(context.Background()) }()
		sessions = append(sessions, conn)
	}
	for _, megabytes := range []int{260, 900, 260, 900} {
		c.resize(c.Primary(), megabytes) // a standby's late report of a full disk would refuse writes once more
		want := megabytes == 260
		c.Eventually("the direct client's answer", func() error {
			if err := c.app(fmt.Sprintf(insertEvents, 1)); isRefusal(err) != want {
				return fmt.Errorf("got %w", err)
			}
			return nil
		})
		for _, conn := range slices.Concat(sessions, sessions) {
			if _, err := conn.Exec(t.Context(), fmt.Sprintf(insertEvents, 1)); isRefusal(err) != want {
				t.Fatalf("with %d MB, a pooled session got %v", megabytes, err)
			}
		}
	}
}

// No trigger stops these statements.
func TestRunawayStatementsEndBeforeTheDiskIsFull(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newSmallDisks(t, "required", 700)
	stopReading := c.keepReading()
	const endless = "SELECT repeat(md5(generate_series(1, 100000000)::text), 30) AS body"
	for _, statement := range []string{"SELECT count(*) FROM (" + endless + " ORDER BY 1) sorted", "CREATE TABLE public.copy AS " + endless} {
		if pg, ok := errors.AsType[*pgconn.PgError](c.app(statement)); !ok || pg.Code != "57P01" {
			t.Errorf("%s: got %v, want the session to be ended", statement, pg)
		}
		c.load.AwaitWrites()
	}
	c.verify()
	stopReading()
}

// A parallel query keeps its temporary files in a directory, which pg_ls_tmpdir does not list.
func TestParallelSpillEndsOnlyItsOwnSession(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newSmallDisks(t, "required", 700)
	c.must(c.app("CREATE TABLE public.seeds AS SELECT n, repeat(md5(n::text), 30) AS body FROM generate_series(1, 3000) n", "ANALYZE public.seeds",
		"CREATE VIEW public.pairs AS SELECT n, copy AS body FROM public.seeds, unnest(array_fill(body, ARRAY[3000])) copy"))
	bystander, err := c.connect()
	c.must(err)
	slept := make(chan error, 1)
	go func() {
		_, err := bystander.Exec(context.Background(), "SELECT pg_sleep(600)")
		slept <- err
	}()
	const parallel = `SET parallel_setup_cost = 0; SET min_parallel_table_scan_size = 0; SET enable_mergejoin = off;
		SET join_collapse_limit = 1; SET from_collapse_limit = 1; SET jit = off`
	const join = "SELECT count(*) FROM public.pairs x JOIN public.pairs y USING (body)"
	plan, err := c.Primary().Query("app", parallel, "EXPLAIN "+join)
	if !strings.Contains(fmt.Sprint(plan), "Parallel Hash") {
		t.Fatalf("the join is not parallel: %s, %v", plan, err)
	}
	err = c.app(parallel, join)
	if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || pg.Code != "57P01" {
		t.Errorf("got %v, want the session to be ended", err)
	}
	c.must(bystander.PgConn().CancelRequest(t.Context()))
	if pg, ok := errors.AsType[*pgconn.PgError](<-slept); !ok || pg.Code != "57014" {
		t.Errorf("another session got %v", pg)
	}
	c.verify()
}

// The copies would fit on the disk, but not above the member's reserve.
func TestCopiesLeaveTheReserve(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newSmallDisks(t, "required", 700)
	n := c.Standbys()[0]
	dir := filepath.Join(c.disk(n), "copies")
	c.must(os.Mkdir(dir, 0o755))
	t.Cleanup(func() { n.Run("branch", "drop", "trial", "--dir", dir) })
	commands := [][]string{
		{"restore", "--to", dir + "/restored"},
		{"backup", "verify", "--scratch", dir},
		{"branch", "create", "trial", "--dir", dir, "--port", fmt.Sprint(testenv.Port(t))},
	}
	refuse := func(args ...string) {
		t.Helper()
		if r := n.Run(args...); r.Code != 4 || !strings.Contains(r.Stderr, "member's reserve") {
			t.Errorf("%q: %s", args, r)
		}
		if left, _ := os.ReadDir(dir); len(left) > 0 {
			t.Fatalf("%q has left %v", args, left)
		}
	}
	n.MustRun(commands[1]...)

	script := filepath.Join(c.Dir, "grow.sql") // the backup's size does not show this
	c.must(os.WriteFile(script, []byte("CREATE TABLE public.big AS SELECT repeat(md5(generate_series(1, 100000000)::text), 30)"), 0o644))
	refuse(append(commands[2], "--scrub", "app="+script)...)

	var disk diskspace.Disk
	var err error
	disk.Free, disk.Size, err = diskspace.Stat(dir)
	c.must(err)
	c.must(os.WriteFile(filepath.Join(c.disk(n), "filler"), make([]byte, disk.Free-disk.Low()-20<<20), 0o600))
	for _, args := range commands {
		refuse(args...)
	}
	n.MustRun("backup", "verify", "--scratch", dir, "--checksums-only")
	c.verify()
}

// Another program takes all the space, on every member.
func TestDisksFilledByOtherFiles(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newSmallDisks(t, "required", 700)
	c.must(c.app(fmt.Sprintf(insertEvents, 220_000)))
	c.awaitArchived()
	c.awaitReady()
	for _, n := range c.Nodes {
		var st unix.Statfs_t
		c.must(unix.Statfs(c.disk(n), &st))
		f, err := os.Create(filepath.Join(c.disk(n), "dump"))
		c.must(err)
		c.must(errors.Join(unix.Fallocate(int(f.Fd()), 0, 0, int64(st.Bavail)*st.Bsize-1<<20), f.Close()))
	}
	c.Await("the alarm", func(s api.Status) bool { return strings.Contains(s.PrimaryAlarm("disk-reserve"), "Other files take") })
	stopReading := c.keepReading()
	c.must(c.app("DROP TABLE public.events"))
	c.verify()
	stopReading()
}

// A primary that cannot create a segment dies inside a record, which its successor never completes.
func TestMembersFollowAfterThePrimaryDiedInsideARecord(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCluster(t, clustertest.Options{DefaultMode: true})
	c.Bootstrap()
	old := c.Primary()
	c.fillSegments(1)
	walDir := filepath.Join(old.DataDir(), "pg_wal")
	next := old.Exec("postgres", "SELECT pg_walfile_name(pg_current_wal_insert_lsn() + 16 * 1024 * 1024)")
	c.must(errors.Join(os.RemoveAll(filepath.Join(walDir, next)), os.Chmod(walDir, 0o500)))
	if _, err := old.Query("postgres", "SELECT pg_logical_emit_message(true, 'test', repeat('x', 20000000))"); err == nil {
		t.Fatal("the primary did not crash")
	}
	old.Kill()
	c.Primary()
	c.must(os.Chmod(walDir, 0o700))
	old.Start()
	c.AwaitHealthy()
}

// The standbys have received several segments of a record when the primary dies.
func TestStandbysWithAPartOfALongRecordFollow(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCluster(t, clustertest.Options{DefaultMode: true})
	c.Bootstrap()
	old := c.Primary()
	start := old.Exec("postgres", "SELECT pg_current_wal_insert_lsn()")
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() {
		_, _ = old.Query("postgres", "SELECT pg_logical_emit_message(true, 'test', repeat('x', 400000000))")
	})
	for _, n := range c.Standbys() {
		n.Exec("postgres", "DO $$ BEGIN WHILE pg_last_wal_receive_lsn() - '"+start+"' < 40000000 LOOP PERFORM pg_sleep(0.005); END LOOP; END $$")
	}
	old.Kill()
	if c.Primary().Exec("postgres", "SELECT pg_current_wal_insert_lsn() - '"+start+"' > 400000000") == "t" {
		t.Skip("the standbys received the whole record")
	}
	old.Start()
	c.AwaitHealthy()
}

// Another program takes every byte that comes free, on every member.
func TestDisksThatStayFull(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newSmallDisks(t, "required", 500)
	ctx, stop := context.WithTimeout(t.Context(), 20*time.Second)
	defer stop()
	var hogs sync.WaitGroup
	for _, n := range c.Nodes {
		f, err := os.Create(filepath.Join(c.disk(n), "log"))
		c.must(err)
		hogs.Go(func() {
			for piece := make([]byte, 1<<20); wait.Sleep(ctx, 15*time.Millisecond); {
				_, _ = f.Write(piece)
			}
			_, _ = f.Close(), os.Remove(f.Name())
		})
	}
	var reads, failed int
	for ; wait.Sleep(ctx, 200*time.Millisecond); reads++ {
		if c.app("SELECT count(*) FROM public.ledger") != nil {
			failed++
		}
	}
	t.Logf("%d of %d reads failed", failed, reads)
	hogs.Wait()
	c.load.AwaitWrites()
	c.awaitReady()
	c.load.Verify()
	if s := c.awaitReady(); s.Epoch > c.epoch+1 { // one may follow when the first disk has space again
		t.Errorf("the epoch went from %d to %d", c.epoch, s.Epoch)
	}
}
