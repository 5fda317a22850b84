package standby_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/standby"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestFailover plays the whole way: the primary dies under load, both standbys
// are recruited, one is promoted to a timeline far ahead, the other follows, the
// old primary is rewound, and a blank directory is cloned.
func TestFailover(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b", "c")
	p.Begin("a", "b", "c")
	stop := p.Load("a")
	p.Until(func() error {
		if p.Query("a", "SELECT (count(*) > 1000)::text FROM public.t") != "true" {
			return instancetest.ErrNotYet
		}
		return nil
	})
	instancetest.KillTree(p.All["a"])
	rows := stop()
	if rows < 100 {
		t.Fatalf("only %d rows were written", rows)
	}

	b, tookB := p.Recruit("b")
	c, tookC := p.Recruit("c")
	t.Logf("recruited: b in %v, c in %v", instancetest.Ms(tookB), instancetest.Ms(tookC))
	if b.Replayable != b.End || c.Replayable != c.End || b.Running != true {
		t.Fatalf("b %+v\nc %+v", b, c)
	}
	x, other, fork := cluster.NodeID("b"), cluster.NodeID("c"), b.End
	if c.End > b.End {
		x, other, fork = "c", "b", c.End
	}
	if d, _ := p.Try(x, func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 7, Fork: fork - 8} }); d.OK {
		t.Fatal("it was promoted at a fork where its WAL does not end")
	}
	d, took := p.Do(x, func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 7, Fork: fork} })
	t.Logf("promoted %s at %s in %v", x, wal.Text(fork), instancetest.Ms(took))
	want := []cluster.Branch{{Timeline: 1}, {Timeline: 7, Fork: fork}}
	if !d.Postgres.Primary || !slices.Equal(d.Postgres.History, want) {
		t.Fatalf("promoted: %+v, want %v", d.Postgres, want)
	}
	p.Exec(x, "INSERT INTO public.t (v) VALUES ('first of timeline 7')")
	at := time.Now()
	took = p.Follow(other, x, 2)
	t.Logf("%s follows %s: answered in %v, streams after %v", other, x, instancetest.Ms(took), instancetest.Ms(time.Since(at)))

	// The old primary wrote something that nobody got.
	old := p.All["a"]
	p.Do("a", func(id uint64) cluster.Effect { return cluster.StartPrimary{ID: id} })
	p.Exec("a", "INSERT INTO public.t (v) SELECT 'nobody has this' FROM generate_series(1, 500)")
	instancetest.KillTree(old)
	was := old.Incarnation()
	_, took = p.Do("a", func(id uint64) cluster.Effect { return cluster.Rewind{ID: id, Upstream: p.Member(x)} })
	t.Logf("a rewound in %v", instancetest.Ms(took))
	if old.Incarnation() != was || datadir.IncarnationIn(old.Cfg.DataDir) != was {
		t.Fatalf("a rewind keeps the incarnation: %d, was %d", datadir.IncarnationIn(old.Cfg.DataDir), was)
	}
	notes, _ := filepath.Glob(filepath.Join(old.WALFiles.SavedDir(), "*", "note.json"))
	if len(notes) != 1 {
		t.Fatalf("what nobody has was not kept aside: %v", notes)
	}
	kept, _ := filepath.Glob(filepath.Join(filepath.Dir(notes[0]), "00000001*"))
	if len(kept) == 0 {
		t.Fatal("no segment was kept aside")
	}
	at = time.Now()
	p.Follow("a", x, 2)
	t.Logf("a follows %s after %v", x, instancetest.Ms(time.Since(at)))

	// A blank host.
	p.Do(other, func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id, Immediate: true} })
	before := p.All[other].Incarnation()
	if err := os.RemoveAll(p.All[other].Cfg.DataDir); err != nil {
		t.Fatal(err)
	}
	t.Logf("%s cloned in %v", other, instancetest.Ms(p.Clone(other, x)))
	if now := p.All[other].Incarnation(); now == before || now == 0 {
		t.Fatalf("a clone has a new incarnation: %d, was %d", now, before)
	}
	p.Follow(other, x, 2)
	p.Exec(x, "INSERT INTO public.t (v) VALUES ('last')")
	sum := p.Query(x, "SELECT count(*)::text || md5(string_agg(id || v, '' ORDER BY id)) FROM public.t")
	for _, s := range []cluster.NodeID{"a", other} {
		p.Until(func() error {
			if got := p.Query(s, "SELECT count(*)::text || md5(string_agg(id || v, '' ORDER BY id)) FROM public.t"); got != sum {
				return fmt.Errorf("%s has %s, the primary %s", s, got, sum)
			}
			return nil
		})
	}
	if got := p.Query(x, "SELECT count(*)::text FROM public.t WHERE v = 'nobody has this'"); got != "0" {
		t.Fatalf("%s rows of the old primary's own came back", got)
	}
	p.Until(func() error { // the slot of the directory that went is gone
		got := p.Query(x, "SELECT coalesce(string_agg(slot_name, ' '), '') FROM pg_replication_slots")
		if strings.Contains(got, pgname.Slot(cluster.Member{Node: other, Incarnation: before})) {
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
	p := instancetest.NewPeers(t, "a", "b", "c")
	p.Begin("a", "b", "c")
	b, _ := p.Recruit("b")
	c, _ := p.Recruit("c")
	if b.End != c.End {
		t.Fatalf("they end at %s and %s of an idle primary", wal.Text(b.End), wal.Text(c.End))
	}
	p.Do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 1500, Fork: b.End} })
	at := time.Now()
	p.Follow("c", "b", 2)
	t.Logf("streams after %v", instancetest.Ms(time.Since(at)))
	log, err := os.ReadFile(p.All["b"].Env.LogPath())
	if err != nil {
		t.Fatal(err)
	}
	// Only the agent says PHYSICAL. It may also find the slot in use, if the walreceiver asks at the same time.
	refused := regexp.MustCompile(`does not exist\n.*START_REPLICATION SLOT "` + pgname.Slot(p.Member("c")) + `" PHYSICAL`)
	if vain := len(refused.FindAll(log, -1)); vain > 0 {
		t.Errorf("the agent took a stream for granted that had no slot, %d times", vain)
	}
}

// shutIn restarts standby so that it lets nobody in, while it streams from primary: it
// starts from a checkpoint with a transaction under way that has too many parts to be
// listed, and cannot tell what is visible until that has ended.
func shutIn(p *instancetest.Peers, standby, primary cluster.NodeID) {
	p.T.Helper()
	open, err := p.All[primary].Sessions.Connect(p.T.Context())
	if err != nil {
		p.T.Fatal(err)
	}
	p.T.Cleanup(func() { session.Close(open) })
	parts := "BEGIN;" + strings.Repeat("SAVEPOINT s; INSERT INTO public.t (v) VALUES ('never'); ", 80)
	if _, err := open.Exec(p.T.Context(), parts, pgx.QueryExecModeSimpleProtocol); err != nil {
		p.T.Fatal(err)
	}
	p.Exec(primary, "CHECKPOINT")
	p.CaughtUp(standby, primary)
	p.Exec(standby, "CHECKPOINT")
	p.Do(standby, func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
	p.Follow(standby, primary, 1)
	if c, err := p.All[standby].Sessions.Connect(p.T.Context()); pgsession.SQLState(err) != session.CannotConnectNow {
		session.Close(c)
		p.T.Fatalf("it lets somebody in: %v", err)
	}
}

// TestShutIn: a standby that lets nobody in receives as any other one, and may be the
// only one left. It is known what it holds, its settings are changed, and it is promoted,
// whether it runs or has just been started.
func TestShutIn(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, stopped := range []bool{false, true} {
		t.Run(fmt.Sprintf("stopped %v", stopped), func(t *testing.T) {
			p := instancetest.NewPeers(t, "a", "c")
			p.Begin("a", "c")
			shutIn(p, "c", "a")
			p.Exec("a", "INSERT INTO public.t (v) SELECT 'all' FROM generate_series(1, 1000)")
			var end string
			look := func() cluster.Postgres {
				return p.All["c"].Monitor.PollOnSpare(t.Context())
			}
			p.Until(func() error {
				end = p.Query("a", "SELECT flush_lsn::text FROM pg_stat_replication")
				if has := look(); wal.Text(has.End) != end || has.End != has.Replayable {
					return fmt.Errorf("it is taken to hold %s, and has confirmed %s", wal.Text(has.End), end)
				}
				return nil
			})
			instancetest.KillTree(p.All["a"])
			if stopped {
				instancetest.KillTree(p.All["c"])
			}
			c, _ := p.Recruit("c")
			if has := look(); wal.Text(c.End) != end || has.End != c.End || has.Running == stopped {
				t.Fatalf("recruited it ends at %s, then it is %+v; it had confirmed %s", wal.Text(c.End), has, end)
			}
			at := time.Now()
			p.Do("c", func(id uint64) cluster.Effect { return cluster.SetSSN{ID: id, SSN: cluster.SSN{}} })
			d, _ := p.Do("c", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 2, Fork: c.End} })
			t.Logf("it leads after %v", instancetest.Ms(time.Since(at)))
			if !d.Postgres.Primary {
				t.Fatalf("%+v", d.Postgres)
			}
			if n := p.Query("c", "SELECT count(*) FILTER (WHERE v = 'all') || ' ' || count(*) FROM public.t"); n != "1000 1000" {
				t.Errorf("it has %s rows", n)
			}
		})
	}
}

// TestOutOfReach: a directory was rewound, so some of its pages are newer than the WAL that
// it holds, and the only one that had that WAL is gone. No other one can be followed with it.
func TestOutOfReach(t *testing.T) {
	testenv.SkipUnlessLong(t)
	p := instancetest.NewPeers(t, "a", "b", "c")
	p.Begin("a", "b", "c")
	p.CaughtUp("b", "a")
	p.CaughtUp("c", "a")
	b, _ := p.Recruit("b")
	p.Recruit("c")
	d, _ := p.Do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 2, Fork: b.End} })
	p.Do("b", func(id uint64) cluster.Effect { return cluster.SetSSN{ID: id, SSN: cluster.SSN{}} })
	p.Follow("c", "b", 2)
	p.CaughtUp("c", "b")
	c, _ := p.Recruit("c")
	p.Exec("a", "INSERT INTO public.t (v) VALUES ('nobody has this')")
	instancetest.KillTree(p.All["a"])
	p.Exec("b", "INSERT INTO public.t (v) SELECT repeat('b alone has this', 100) FROM generate_series(1, 30000)")
	p.Do("a", func(id uint64) cluster.Effect { return cluster.Rewind{ID: id, Upstream: p.Member("b")} })
	instancetest.KillTree(p.All["b"])
	look := func() (seen cluster.Postgres) {
		p.Until(func() error { // a poll does not wait for a slow scan of the WAL, and then repeats the last result
			seen = p.All["a"].Monitor.PollOnSpare(t.Context())
			if !seen.Running && seen.AtLeast {
				return instancetest.ErrNotYet
			}
			return nil
		})
		return seen
	}
	// What b wrote while its WAL was copied is not in the copy: a moment that cannot be aimed at.
	const size = 16 << 20
	last := uint64(look().End) / size
	for n := last - 1; n <= last; n++ {
		if err := os.Remove(filepath.Join(p.All["a"].Cfg.DataDir, "pg_wal", wal.NthSegment(2, n, size).Name())); err != nil {
			t.Fatal(err)
		}
	}
	if err := p.All["a"].SetChain(d.Postgres.History); err != nil {
		t.Fatal(err)
	}
	if look().NeedsClone {
		t.Fatal("b may come back, and has what it needs")
	}
	d, _ = p.Do("c", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 3, Fork: c.End} })
	if err := p.All["a"].SetChain(d.Postgres.History); err != nil {
		t.Fatal(err)
	}
	if has := look(); !has.NeedsClone {
		t.Fatalf("it is taken for one that can follow: %+v", has)
	}
	p.Clone("a", "c")
	p.Follow("a", "c", 3)
	if look().NeedsClone {
		t.Error("a new copy is taken for the old one")
	}
}

// TestFollowAnother: a standby that was started toward one upstream and lets nobody in yet
// is given another. It may wait for what only the former one had, so nothing may wait for it.
func TestFollowAnother(t *testing.T) {
	testenv.SkipUnlessLong(t)
	p := instancetest.NewPeers(t, "a", "b", "c")
	p.Begin("a", "b", "c")
	shutIn(p, "c", "a")
	if !p.All["c"].Follower.IsStartingToward(t.Context(), p.All["c"].Config.PrimaryConninfo()) {
		t.Error("to follow the same upstream would begin anew")
	}
	if err := p.Again("c"); err != nil { // and the agent's next life knows what it holds, though nobody is let in
		t.Fatal(err)
	}
	next := p.All["c"]
	v := next.Monitor.PollOnSpare(t.Context())
	if !v.Running || len(v.History) == 0 || v.End == 0 || v.Upstream != "" {
		t.Errorf("after a restart of the agent it looks %+v", v)
	}
	if next.Follower.IsStartingToward(t.Context(), next.Config.PrimaryConninfo()) {
		t.Error("nobody looks after it in this life, and that is taken for granted")
	}
	instancetest.KillTree(p.All["a"])
	b, _ := p.Recruit("b")
	p.Do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 2, Fork: b.End} })
	at := time.Now()
	p.Follow("c", "b", 2)
	t.Logf("c streams from b after %v", instancetest.Ms(time.Since(at)))
	p.Until(func() error { // that transaction is over
		c, err := p.All["c"].Sessions.Connect(t.Context())
		if err == nil {
			session.Close(c)
		}
		return err
	})
}

// TestRecruitHardly recruits standbys that make it hard: one's replay is paused,
// and all of its connections are in use; the other does not let anybody in yet.
func TestRecruitHardly(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a")
	p.Exec("a", "ALTER SYSTEM SET cluster_name = 'somebody''s own: name'") // a copy has it from the start
	p.Clone("b", "a")
	p.Follow("b", "a", 1)
	b := p.All["b"]
	p.Until(func() error { // a child that was forked just now has no title yet, and may be anybody's
		if r := b.Postmaster.Receivers(); len(r) != 1 {
			return fmt.Errorf("walreceivers found: %+v", r)
		}
		return nil
	})
	p.Exec("b", "SELECT pg_wal_replay_pause()")
	p.Until(func() error {
		if p.Query("b", "SELECT pg_get_wal_replay_pause_state()") != "paused" {
			return instancetest.ErrNotYet
		}
		return nil
	})
	for { // every connection, those reserved for us too
		c, err := b.Sessions.Connect(t.Context())
		if err != nil {
			break
		}
		defer session.Close(c)
	}
	stop := p.Load("a")
	p.Until(func() error { // that it may receive what it does not replay
		if p.Query("a", "SELECT coalesce(bool_or(flush_lsn > replay_lsn + 100000), false)::text FROM pg_stat_replication") != "true" {
			return instancetest.ErrNotYet
		}
		return nil
	})
	report, took := p.Recruit("b")
	t.Logf("recruited in %v", instancetest.Ms(took))
	if report.Replayable != report.End || report.End == 0 {
		t.Fatalf("%+v", report)
	}
	// Nobody comes back, though the primary lives, and though the permit says otherwise.
	back := b.Peers.StreamConninfo(peer.Endpoint{Host: p.All["a"].Cfg.Address, Port: p.All["a"].Cfg.Port}, pgname.Member("trial", p.Member("b")), b.Peers.CredentialPath)
	if err := b.Config.EditPermit(func(g *pgconf.Permit) { g.PrimaryConninfo = back }); err != nil {
		t.Fatal(err)
	}
	b.Postmaster.Reload()
	for deadline := time.Now().Add(1500 * time.Millisecond); time.Now().Before(deadline); time.Sleep(3 * time.Millisecond) {
		if err := p.Streams("b", "a"); err == nil {
			t.Fatal("a walreceiver came back without a credential")
		}
	}
	stop()
	d, _ := p.Do("b", func(id uint64) cluster.Effect { return cluster.InspectWAL{ID: id} })
	if d.Postgres.End != report.End {
		t.Fatalf("WAL grew after the report: %s, was %s", wal.Text(d.Postgres.End), wal.Text(report.End))
	}
	d, took = p.Do("b", func(id uint64) cluster.Effect {
		return cluster.Promote{ID: id, Timeline: 2, Fork: report.End}
	})
	t.Logf("promoted in %v", instancetest.Ms(took))
	if want := []cluster.Branch{{Timeline: 1}, {Timeline: 2, Fork: report.End}}; !d.Postgres.Primary || !slices.Equal(d.Postgres.History, want) {
		t.Fatalf("promoted: %+v", d.Postgres)
	}
}

// TestFollowAndCut: a Follow that is still waiting when a recruit's cut comes
// must not hand out the credential afterwards.
func TestFollowAndCut(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	asked, let := make(chan struct{}), make(chan struct{})
	p.Admit = func(context.Context, cluster.NodeID) error { // as a slow agent might, it answers after all
		close(asked)
		select {
		case <-let:
		case <-t.Context().Done():
		}
		return nil
	}
	answer := make(chan cluster.Done, 1)
	p.All["b"].Begin(cluster.Follow{ID: 1 << 40, Upstream: p.Member("a"), Epoch: 3, Name: p.Member("b")}, func(e cluster.Event) {
		answer <- e.(cluster.Done)
	})
	<-asked
	report, _ := p.Recruit("b")
	close(let)
	if d := <-answer; d.OK {
		t.Fatal("a Follow of before the cut succeeded")
	}
	if fileops.Exists(p.All["b"].Peers.CredentialPath(peer.ClientKey)) {
		t.Fatal("the credential is back")
	}
	p.Exec("a", "INSERT INTO public.t (v) VALUES ('x')")
	d, _ := p.Do("b", func(id uint64) cluster.Effect { return cluster.InspectWAL{ID: id} })
	if d.Postgres.End != report.End {
		t.Fatal("WAL grew after the cut")
	}
}

// TestAbandonedPromotion: what a promotion reserved, and did not use, is in
// nobody's way.
func TestAbandonedPromotion(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	b, _ := p.Recruit("b")
	if _, err := p.All["b"].WALFiles.ReserveTimelines(b.History, 9); err != nil {
		t.Fatal(err)
	}
	// The running server finds them and takes the newest for its target.
	time.Sleep(300 * time.Millisecond)
	p.Exec("a", "INSERT INTO public.t (v) VALUES ('the old primary goes on')")
	p.Follow("b", "a", 4)
	p.Until(func() error {
		if p.Query("b", "SELECT count(*)::text FROM public.t") != "1" {
			return instancetest.ErrNotYet
		}
		return nil
	})
	left, _ := filepath.Glob(filepath.Join(p.All["b"].Cfg.DataDir, "pg_wal", "*.history"))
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
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	b, _ := p.Recruit("b")
	if !running {
		p.Do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id, Immediate: true} })
	}
	i := p.All["b"]
	dir := filepath.Join(i.Cfg.DataDir, "pg_wal")
	rep, err := wal.Inspect(i.Cfg.DataDir, wal.Options{})
	if err != nil {
		t.Fatal(err)
	}
	last := wal.NthSegment(1, uint64(b.End)/rep.SegSize, rep.SegSize)
	h := append(slices.Clone(b.History), cluster.Branch{Timeline: 2, Fork: b.End})
	began := wal.NthSegment(2, last.Number(), rep.SegSize).Name()
	if fileops.Exists(filepath.Join(dir, last.Name())) {
		if err := fileops.Copy(filepath.Join(dir, last.Name()), filepath.Join(dir, began)); err != nil {
			t.Fatal(err)
		}
		if u := i.Env.User; u.Switches {
			if err := os.Chown(filepath.Join(dir, began), int(u.UID), int(u.GID)); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := i.Env.WriteDurable(filepath.Join(dir, wal.HistoryName(2)), wal.FormatHistory(h, "unfinished")); err != nil {
		t.Fatal(err)
	}
	if running { // replay looks for the newest timeline whenever it has waited for a while
		p.Until(func() error {
			if log, err := os.ReadFile(i.Env.LogPath()); err != nil || !strings.Contains(string(log), "new target timeline is 2") {
				return instancetest.ErrNotYet
			}
			return nil
		})
	}
	d, _ := p.Do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 3, Fork: b.End} })
	if want := []cluster.Branch{{Timeline: 1}, {Timeline: 3, Fork: b.End}}; !slices.Equal(d.Postgres.History, want) {
		t.Fatalf("promoted to %v, want %v", d.Postgres.History, want)
	}
}

// TestReadersStay: a recruit that has replayed all keeps its readers' sessions; most
// recruits only follow somebody else. Where replay may have to wait for them, they end.
func TestReadersStay(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.All["b"].Config.SetUserConfig(pgconf.Own{Settings: p.All["b"].Cfg.Settings, HBA: []string{"local all all trust"}})
	p.Begin("a", "b")
	p.Exec("a", "CREATE ROLE app LOGIN")
	p.CaughtUp("b", "a")
	b := p.All["b"]
	if err := b.Access.Open(pgconf.AccessReadOnly, b.Access.Ticket()); err != nil {
		t.Fatal(err)
	}
	var c *pgx.Conn
	p.Until(func() (err error) {
		c, err = pgx.Connect(t.Context(), fmt.Sprintf("host=%s port=%d user=app dbname=postgres", b.Cfg.RunDir, b.Cfg.Port))
		return err
	})
	defer session.Close(c)
	p.Recruit("b")
	b.Follower.UnblockReplay(t.Context(), b.Postmaster.Current().PID) // once more, and waited for
	if _, err := c.Exec(t.Context(), "SELECT 1"); err != nil {
		t.Fatalf("nothing is left to replay, and a reader was ended: %v", err)
	}
	behind, _ := b.Observed.Last()
	behind.End = behind.Replayed + 1
	b.Observed.Amend(behind)
	b.Follower.UnblockReplay(t.Context(), b.Postmaster.Current().PID)
	p.Until(func() error {
		if _, err := c.Exec(t.Context(), "SELECT 1"); err == nil {
			return instancetest.ErrNotYet
		}
		return nil
	})
}

// TestSilentClient: somebody connected to a standby and says nothing. Until he does, his
// process might become a walreceiver as well, but nobody is to wait for him.
func TestSilentClient(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	b := p.All["b"]
	s := b.Postmaster.Current()
	p.Until(func() error { // long after its start
		if now, _ := proc.Read(s.PID); now.PID == 0 || p.Query("b", "SELECT (now() - pg_postmaster_start_time() > '2 s')::text") != "true" {
			return instancetest.ErrNotYet
		}
		return nil
	})
	for range 3 {
		c, err := net.Dial("tcp", net.JoinHostPort(b.Cfg.Address, strconv.Itoa(b.Cfg.Port)))
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = c.Close() }()
	}
	p.Until(func() error { // their processes are there
		n := 0
		for _, c := range proc.Children(b.Cfg.DataDir, s.PID) {
			if postmaster.ClassifyReceiver(c.Title) == postmaster.Untitled {
				n++
			}
		}
		if n < 3 {
			return fmt.Errorf("%d silent clients", n)
		}
		return nil
	})
	_, took := p.Recruit("b")
	if took > standby.ReceiverExitTimeout/2 || b.Postmaster.Current() != s {
		t.Errorf("recruited after %v; its server was stopped for it: %v", took, b.Postmaster.Current() != s)
	}
}
