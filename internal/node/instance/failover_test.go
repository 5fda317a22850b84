package instance

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestFailover plays the whole way: the primary dies under load, both standbys
// are recruited, one is promoted to a timeline far ahead, the other follows, the
// old primary is rewound, and a blank directory is cloned.
func TestFailover(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b", "c")
	p.begin("a", "b", "c")
	stop := p.load("a")
	p.until(func() error {
		if p.query("a", "SELECT (count(*) > 1000)::text FROM public.t") != "true" {
			return errNotYet
		}
		return nil
	})
	killTree(p.all["a"])
	rows := stop()
	if rows < 100 {
		t.Fatalf("only %d rows were written", rows)
	}

	b, tookB := p.recruit("b")
	c, tookC := p.recruit("c")
	t.Logf("recruited: b in %v, c in %v", ms(tookB), ms(tookC))
	if b.Replayable != b.End || c.Replayable != c.End || b.Running != true {
		t.Fatalf("b %+v\nc %+v", b, c)
	}
	x, other, fork := cluster.NodeID("b"), cluster.NodeID("c"), b.End
	if c.End > b.End {
		x, other, fork = "c", "b", c.End
	}
	if d, _ := p.try(x, func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 7, Fork: fork - 8} }); d.OK {
		t.Fatal("it was promoted at a fork where its WAL does not end")
	}
	d, took := p.do(x, func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 7, Fork: fork} })
	t.Logf("promoted %s at %s in %v", x, wal.Text(fork), ms(took))
	want := []cluster.Branch{{Timeline: 1}, {Timeline: 7, Fork: fork}}
	if !d.Postgres.Primary || !slices.Equal(d.Postgres.History, want) {
		t.Fatalf("promoted: %+v, want %v", d.Postgres, want)
	}
	p.exec(x, "INSERT INTO public.t (v) VALUES ('first of timeline 7')")
	at := time.Now()
	took = p.follow(other, x, 2)
	t.Logf("%s follows %s: answered in %v, streams after %v", other, x, ms(took), ms(time.Since(at)))

	// The old primary wrote something that nobody got.
	old := p.all["a"]
	p.do("a", func(id uint64) cluster.Effect { return cluster.StartPrimary{ID: id} })
	p.exec("a", "INSERT INTO public.t (v) SELECT 'nobody has this' FROM generate_series(1, 500)")
	killTree(old)
	was := old.Incarnation()
	_, took = p.do("a", func(id uint64) cluster.Effect { return cluster.Rewind{ID: id, Upstream: p.member(x)} })
	t.Logf("a rewound in %v", ms(took))
	if old.Incarnation() != was || directoryIncarnation(old.cfg.DataDir) != was {
		t.Fatalf("a rewind keeps the incarnation: %d, was %d", directoryIncarnation(old.cfg.DataDir), was)
	}
	notes, _ := filepath.Glob(filepath.Join(old.walFiles.savedDir(), "*", "note.json"))
	if len(notes) != 1 {
		t.Fatalf("what nobody has was not kept aside: %v", notes)
	}
	kept, _ := filepath.Glob(filepath.Join(filepath.Dir(notes[0]), "00000001*"))
	if len(kept) == 0 {
		t.Fatal("no segment was kept aside")
	}
	at = time.Now()
	p.follow("a", x, 2)
	t.Logf("a follows %s after %v", x, ms(time.Since(at)))

	// A blank host.
	p.do(other, func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id, Immediate: true} })
	before := p.all[other].Incarnation()
	if err := os.RemoveAll(p.all[other].cfg.DataDir); err != nil {
		t.Fatal(err)
	}
	t.Logf("%s cloned in %v", other, ms(p.clone(other, x)))
	if now := p.all[other].Incarnation(); now == before || now == 0 {
		t.Fatalf("a clone has a new incarnation: %d, was %d", now, before)
	}
	p.follow(other, x, 2)
	p.exec(x, "INSERT INTO public.t (v) VALUES ('last')")
	sum := p.query(x, "SELECT count(*)::text || md5(string_agg(id || v, '' ORDER BY id)) FROM public.t")
	for _, s := range []cluster.NodeID{"a", other} {
		p.until(func() error {
			if got := p.query(s, "SELECT count(*)::text || md5(string_agg(id || v, '' ORDER BY id)) FROM public.t"); got != sum {
				return fmt.Errorf("%s has %s, the primary %s", s, got, sum)
			}
			return nil
		})
	}
	if got := p.query(x, "SELECT count(*)::text FROM public.t WHERE v = 'nobody has this'"); got != "0" {
		t.Fatalf("%s rows of the old primary's own came back", got)
	}
	p.until(func() error { // the slot of the directory that went is gone
		got := p.query(x, "SELECT coalesce(string_agg(slot_name, ' '), '') FROM pg_replication_slots")
		if strings.Contains(got, SlotName(cluster.Member{Node: other, Incarnation: before})) {
			return fmt.Errorf("slots: %s", got)
		}
		return nil
	})
}

// TestSlotOfAFollower: nobody made a slot for a standby, and its walreceiver has many
// histories to fetch before it asks for that slot. What only looks like a stream until
// then must not keep the agent from making it: asking in vain, as a walreceiver does,
// cost a second or two each time.
func TestSlotOfAFollower(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b", "c")
	p.begin("a", "b", "c")
	b, _ := p.recruit("b")
	c, _ := p.recruit("c")
	if b.End != c.End {
		t.Fatalf("they end at %s and %s of an idle primary", wal.Text(b.End), wal.Text(c.End))
	}
	p.do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 400, Fork: b.End} })
	at := time.Now()
	p.follow("c", "b", 2)
	t.Logf("streams after %v", ms(time.Since(at)))
	log, err := os.ReadFile(p.all["b"].logPath())
	if err != nil {
		t.Fatal(err)
	}
	if vain := strings.Count(string(log), `START_REPLICATION SLOT "`+SlotName(p.member("c"))+`" PHYSICAL`); vain > 0 {
		t.Errorf("the agent took a stream for granted that had no slot, %d times", vain)
	}
}

// shutIn restarts standby so that it lets nobody in, while it streams from primary: it
// starts from a checkpoint with a transaction under way that has too many parts to be
// listed, and cannot tell what is visible until that has ended.
func shutIn(p *peers, standby, primary cluster.NodeID) {
	p.t.Helper()
	open, err := p.all[primary].sessions.connect(p.t.Context())
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { closeConn(open) })
	parts := "BEGIN;" + strings.Repeat("SAVEPOINT s; INSERT INTO public.t (v) VALUES ('never'); ", 80)
	if _, err := open.Exec(p.t.Context(), parts, pgx.QueryExecModeSimpleProtocol); err != nil {
		p.t.Fatal(err)
	}
	p.exec(primary, "CHECKPOINT")
	p.caughtUp(standby, primary)
	p.exec(standby, "CHECKPOINT")
	p.do(standby, func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
	p.follow(standby, primary, 1)
	if c, err := p.all[standby].sessions.connect(p.t.Context()); sqlState(err) != cannotConnectNow {
		closeConn(c)
		p.t.Fatalf("it lets somebody in: %v", err)
	}
}

// TestShutIn: a standby that lets nobody in receives as any other one, and may be the
// only one left. It is known what it holds, its settings are changed, and it is promoted,
// whether it runs or has just been started.
func TestShutIn(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, stopped := range []bool{false, true} {
		t.Run(fmt.Sprintf("stopped %v", stopped), func(t *testing.T) {
			p := newPeers(t, "a", "c")
			p.begin("a", "c")
			shutIn(p, "c", "a")
			p.exec("a", "INSERT INTO public.t (v) SELECT 'all' FROM generate_series(1, 1000)")
			var end string
			look := func() cluster.Postgres {
				return p.all["c"].monitor.pollOnSpare(t.Context())
			}
			p.until(func() error {
				end = p.query("a", "SELECT flush_lsn::text FROM pg_stat_replication")
				if has := look(); wal.Text(has.End) != end || has.End != has.Replayable {
					return fmt.Errorf("it is taken to hold %s, and has confirmed %s", wal.Text(has.End), end)
				}
				return nil
			})
			killTree(p.all["a"])
			if stopped {
				killTree(p.all["c"])
			}
			c, _ := p.recruit("c")
			if has := look(); wal.Text(c.End) != end || has.End != c.End || has.Running == stopped {
				t.Fatalf("recruited it ends at %s, then it is %+v; it had confirmed %s", wal.Text(c.End), has, end)
			}
			at := time.Now()
			p.do("c", func(id uint64) cluster.Effect { return cluster.SetSSN{ID: id, SSN: cluster.SSN{}} })
			d, _ := p.do("c", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 2, Fork: c.End} })
			if t.Logf("it leads after %v", ms(time.Since(at))); !d.Postgres.Primary {
				t.Fatalf("%+v", d.Postgres)
			}
			if n := p.query("c", "SELECT count(*) FILTER (WHERE v = 'all') || ' ' || count(*) FROM public.t"); n != "1000 1000" {
				t.Errorf("it has %s rows", n)
			}
		})
	}
}

// TestOutOfReach: a directory was rewound, so some of its pages are newer than the WAL that
// it holds, and the only one that had that WAL is gone. No other one can be followed with it.
func TestOutOfReach(t *testing.T) {
	testenv.SkipUnlessLong(t)
	p := newPeers(t, "a", "b", "c")
	p.begin("a", "b", "c")
	p.caughtUp("b", "a")
	p.caughtUp("c", "a")
	b, _ := p.recruit("b")
	p.recruit("c")
	d, _ := p.do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 2, Fork: b.End} })
	p.do("b", func(id uint64) cluster.Effect { return cluster.SetSSN{ID: id, SSN: cluster.SSN{}} })
	p.follow("c", "b", 2)
	p.caughtUp("c", "b")
	c, _ := p.recruit("c")
	p.exec("a", "INSERT INTO public.t (v) VALUES ('nobody has this')")
	killTree(p.all["a"])
	p.exec("b", "INSERT INTO public.t (v) SELECT repeat('b alone has this', 100) FROM generate_series(1, 30000)")
	p.do("a", func(id uint64) cluster.Effect { return cluster.Rewind{ID: id, Upstream: p.member("b")} })
	killTree(p.all["b"])
	look := func() cluster.Postgres {
		return p.all["a"].monitor.pollOnSpare(t.Context())
	}
	// What b wrote while its WAL was copied is not in the copy: a moment that cannot be aimed at.
	const size = 16 << 20
	last := uint64(look().End) / size
	for n := last - 1; n <= last; n++ {
		if err := os.Remove(filepath.Join(p.all["a"].cfg.DataDir, "pg_wal", wal.NthSegment(2, n, size).Name())); err != nil {
			t.Fatal(err)
		}
	}
	if err := p.all["a"].SetChain(d.Postgres.History); err != nil {
		t.Fatal(err)
	}
	if look().NeedsClone {
		t.Fatal("b may come back, and has what it needs")
	}
	d, _ = p.do("c", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 3, Fork: c.End} })
	if err := p.all["a"].SetChain(d.Postgres.History); err != nil {
		t.Fatal(err)
	}
	if has := look(); !has.NeedsClone {
		t.Fatalf("it is taken for one that can follow: %+v", has)
	}
	p.clone("a", "c")
	p.follow("a", "c", 3)
	if look().NeedsClone {
		t.Error("a new copy is taken for the old one")
	}
}

// TestFollowAnother: a standby that was started toward one upstream and lets nobody in yet
// is given another. It may wait for what only the former one had, so nothing may wait for it.
func TestFollowAnother(t *testing.T) {
	testenv.SkipUnlessLong(t)
	p := newPeers(t, "a", "b", "c")
	p.begin("a", "b", "c")
	shutIn(p, "c", "a")
	if !p.all["c"].follower.isStartingToward(t.Context(), p.all["c"].config.primaryConninfo()) {
		t.Error("to follow the same upstream would begin anew")
	}
	if err := p.again("c"); err != nil { // and the agent's next life knows what it holds, though nobody is let in
		t.Fatal(err)
	}
	next := p.all["c"]
	v := next.monitor.pollOnSpare(t.Context())
	if !v.Running || len(v.History) == 0 || v.End == 0 || v.Upstream != "" {
		t.Errorf("after a restart of the agent it looks %+v", v)
	}
	if next.follower.isStartingToward(t.Context(), next.config.primaryConninfo()) {
		t.Error("nobody looks after it in this life, and that is taken for granted")
	}
	killTree(p.all["a"])
	b, _ := p.recruit("b")
	p.do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 2, Fork: b.End} })
	at := time.Now()
	p.follow("c", "b", 2)
	t.Logf("c streams from b after %v", ms(time.Since(at)))
	p.until(func() error { // that transaction is over
		c, err := p.all["c"].sessions.connect(t.Context())
		if err == nil {
			closeConn(c)
		}
		return err
	})
}

// TestRecruitHardly recruits standbys that make it hard: one's replay is paused,
// and all of its connections are in use; the other does not let anybody in yet.
func TestRecruitHardly(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.begin("a")
	p.exec("a", "ALTER SYSTEM SET cluster_name = 'somebody''s own: name'") // a copy has it from the start
	p.clone("b", "a")
	p.follow("b", "a", 1)
	b := p.all["b"]
	p.until(func() error { // a child that was forked just now has no title yet, and may be anybody's
		if r := b.postmaster.receivers(); len(r) != 1 {
			return fmt.Errorf("walreceivers found: %+v", r)
		}
		return nil
	})
	p.exec("b", "SELECT pg_wal_replay_pause()")
	p.until(func() error {
		if p.query("b", "SELECT pg_get_wal_replay_pause_state()") != "paused" {
			return errNotYet
		}
		return nil
	})
	for { // every connection, those reserved for us too
		c, err := b.sessions.connect(t.Context())
		if err != nil {
			break
		}
		defer closeConn(c)
	}
	stop := p.load("a")
	p.until(func() error { // that it may receive what it does not replay
		if p.query("a", "SELECT coalesce(bool_or(flush_lsn > replay_lsn + 100000), false)::text FROM pg_stat_replication") != "true" {
			return errNotYet
		}
		return nil
	})
	report, took := p.recruit("b")
	t.Logf("recruited in %v", ms(took))
	if report.Replayable != report.End || report.End == 0 {
		t.Fatalf("%+v", report)
	}
	// Nobody comes back, though the primary lives, and though the permit says otherwise.
	back := b.peers.streamConninfo(Endpoint{p.all["a"].cfg.Address, p.all["a"].cfg.Port}, MemberName("trial", p.member("b")), b.peers.credentialPath)
	if err := b.config.editPermit(func(g *permit) { g.PrimaryConninfo = back }); err != nil {
		t.Fatal(err)
	}
	b.postmaster.reload()
	for deadline := time.Now().Add(1500 * time.Millisecond); time.Now().Before(deadline); time.Sleep(3 * time.Millisecond) {
		if err := p.streams("b", "a"); err == nil {
			t.Fatal("a walreceiver came back without a credential")
		}
	}
	stop()
	d, _ := p.do("b", func(id uint64) cluster.Effect { return cluster.InspectWAL{ID: id} })
	if d.Postgres.End != report.End {
		t.Fatalf("WAL grew after the report: %s, was %s", wal.Text(d.Postgres.End), wal.Text(report.End))
	}
	d, took = p.do("b", func(id uint64) cluster.Effect {
		return cluster.Promote{ID: id, Timeline: 2, Fork: report.End}
	})
	t.Logf("promoted in %v", ms(took))
	if want := []cluster.Branch{{Timeline: 1}, {Timeline: 2, Fork: report.End}}; !d.Postgres.Primary || !slices.Equal(d.Postgres.History, want) {
		t.Fatalf("promoted: %+v", d.Postgres)
	}
}

// TestFollowAndCut: a Follow that is still waiting when a recruit's cut comes
// must not hand out the credential afterwards.
func TestFollowAndCut(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.begin("a", "b")
	asked, let := make(chan struct{}), make(chan struct{})
	p.admit = func(context.Context, cluster.NodeID) error { // as a slow agent might, it answers after all
		close(asked)
		select {
		case <-let:
		case <-t.Context().Done():
		}
		return nil
	}
	answer := make(chan cluster.Done, 1)
	p.all["b"].Begin(cluster.Follow{ID: 1 << 40, Upstream: p.member("a"), Epoch: 3, Name: p.member("b")}, func(e cluster.Event) {
		answer <- e.(cluster.Done)
	})
	<-asked
	report, _ := p.recruit("b")
	close(let)
	if d := <-answer; d.OK {
		t.Fatal("a Follow of before the cut succeeded")
	}
	if exists(p.all["b"].peers.credentialPath(clientKey)) {
		t.Fatal("the credential is back")
	}
	p.exec("a", "INSERT INTO public.t (v) VALUES ('x')")
	d, _ := p.do("b", func(id uint64) cluster.Effect { return cluster.InspectWAL{ID: id} })
	if d.Postgres.End != report.End {
		t.Fatal("WAL grew after the cut")
	}
}

// TestAbandonedPromotion: what a promotion reserved, and did not use, is in
// nobody's way.
func TestAbandonedPromotion(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.begin("a", "b")
	b, _ := p.recruit("b")
	if _, err := p.all["b"].walFiles.reserveTimelines(b.History, 9); err != nil {
		t.Fatal(err)
	}
	// The running server finds them and takes the newest for its target.
	time.Sleep(300 * time.Millisecond)
	p.exec("a", "INSERT INTO public.t (v) VALUES ('the old primary goes on')")
	p.follow("b", "a", 4)
	p.until(func() error {
		if p.query("b", "SELECT count(*)::text FROM public.t") != "1" {
			return errNotYet
		}
		return nil
	})
	left, _ := filepath.Glob(filepath.Join(p.all["b"].cfg.DataDir, "pg_wal", "*.history"))
	if len(left) > 0 {
		t.Fatalf("left behind: %v", left)
	}
}

// TestUnfinishedPromotion: a promotion that ended before its first record left a
// history file, and copies of WAL. The next one leaves from where that one did.
func TestUnfinishedPromotion(t *testing.T) {
	t.Parallel()
	for _, running := range []bool{false, true} {
		t.Run(fmt.Sprintf("running=%v", running), func(t *testing.T) { unfinishedPromotion(t, running) })
	}
}

func unfinishedPromotion(t *testing.T, running bool) {
	p := newPeers(t, "a", "b")
	p.begin("a", "b")
	b, _ := p.recruit("b")
	if !running {
		p.do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id, Immediate: true} })
	}
	i := p.all["b"]
	dir := filepath.Join(i.cfg.DataDir, "pg_wal")
	rep, err := wal.Inspect(i.cfg.DataDir, wal.Options{})
	if err != nil {
		t.Fatal(err)
	}
	last := wal.NthSegment(1, uint64(b.End)/rep.SegSize, rep.SegSize)
	h := append(slices.Clone(b.History), cluster.Branch{Timeline: 2, Fork: b.End})
	began := wal.NthSegment(2, last.Number(), rep.SegSize).Name()
	if exists(filepath.Join(dir, last.Name())) {
		if err := copyFile(filepath.Join(dir, last.Name()), filepath.Join(dir, began)); err != nil {
			t.Fatal(err)
		}
		if u := i.user; u.switches {
			if err := os.Chown(filepath.Join(dir, began), int(u.uid), int(u.gid)); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := i.writeDurable(filepath.Join(dir, wal.HistoryName(2)), wal.FormatHistory(h, "unfinished")); err != nil {
		t.Fatal(err)
	}
	if running { // replay looks for the newest timeline whenever it has waited for a while
		p.until(func() error {
			if log, err := os.ReadFile(i.logPath()); err != nil || !strings.Contains(string(log), "new target timeline is 2") {
				return errNotYet
			}
			return nil
		})
	}
	d, _ := p.do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 3, Fork: b.End} })
	if want := []cluster.Branch{{Timeline: 1}, {Timeline: 3, Fork: b.End}}; !slices.Equal(d.Postgres.History, want) {
		t.Fatalf("promoted to %v, want %v", d.Postgres.History, want)
	}
}

// TestReadersStay: a recruit that has replayed all keeps its readers' sessions; most
// recruits only follow somebody else. Where replay may have to wait for them, they end.
func TestReadersStay(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.all["b"].config.setUserConfig(Own{Settings: p.all["b"].cfg.Settings, HBA: []string{"local all all trust"}})
	p.begin("a", "b")
	p.exec("a", "CREATE ROLE app LOGIN")
	p.caughtUp("b", "a")
	b := p.all["b"]
	if err := b.access.open(accessReadOnly, b.access.ticket()); err != nil {
		t.Fatal(err)
	}
	var c *pgx.Conn
	p.until(func() (err error) {
		c, err = pgx.Connect(t.Context(), fmt.Sprintf("host=%s port=%d user=app dbname=postgres", b.cfg.RunDir, b.cfg.Port))
		return err
	})
	defer closeConn(c)
	p.recruit("b")
	b.follower.unblockReplay(t.Context(), b.postmaster.current().PID) // once more, and waited for
	if _, err := c.Exec(t.Context(), "SELECT 1"); err != nil {
		t.Fatalf("nothing is left to replay, and a reader was ended: %v", err)
	}
	behind, _ := b.observed.last()
	behind.End = behind.Replayed + 1
	b.observed.amend(behind)
	b.follower.unblockReplay(t.Context(), b.postmaster.current().PID)
	p.until(func() error {
		if _, err := c.Exec(t.Context(), "SELECT 1"); err == nil {
			return errNotYet
		}
		return nil
	})
}

// TestSilentClient: somebody connected to a standby and says nothing. Until he does, his
// process might become a walreceiver as well, but nobody is to wait for him.
func TestSilentClient(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.begin("a", "b")
	b := p.all["b"]
	s := b.postmaster.current()
	p.until(func() error { // long after its start
		if now, _ := proc.Read(s.PID); now.PID == 0 || p.query("b", "SELECT (now() - pg_postmaster_start_time() > '2 s')::text") != "true" {
			return errNotYet
		}
		return nil
	})
	for range 3 {
		c, err := net.Dial("tcp", net.JoinHostPort(b.cfg.Address, strconv.Itoa(b.cfg.Port)))
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = c.Close() }()
	}
	p.until(func() error { // their processes are there
		n := 0
		for _, c := range proc.Children(b.cfg.DataDir, s.PID) {
			if classifyReceiver(c.Title) == untitled {
				n++
			}
		}
		if n < 3 {
			return fmt.Errorf("%d silent clients", n)
		}
		return nil
	})
	_, took := p.recruit("b")
	if took > receiverExitTimeout/2 || b.postmaster.current() != s {
		t.Errorf("recruited after %v; its server was stopped for it: %v", took, b.postmaster.current() != s)
	}
}
