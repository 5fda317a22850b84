package instance

import (
	"fmt"
	"net"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestProbeFull: a server that takes no further session, not even the agent's, serves those
// that it has. That is no reason to take its place.
func TestProbeFull(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a")
	p.begin("a")
	a := p.all["a"]
	a.prober.probe(t.Context()) // which leaves a session behind
	for {
		c, err := a.sessions.connect(t.Context())
		if err != nil {
			if sqlState(err) != "53300" {
				t.Fatal(err)
			}
			break
		}
		defer closeConn(c)
	}
	a.observed.mu.Lock()
	a.observed.wroteAt = time.Time{}
	a.observed.mu.Unlock()
	if !a.prober.probe(t.Context()).OK {
		t.Error("it is taken for sick")
	}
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

// TestMakeRoom: a primary's disk runs full, and a member that is away has it keep WAL.
func TestMakeRoom(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a")
	p.begin("a")
	away := cluster.Member{Node: "b", Incarnation: 1<<52 | 7}
	slots := []cluster.Slot{{Name: SlotName(away), Member: away, Kept: 300 << 20}, {Name: "somebody's", Kept: 1 << 40}}
	err := p.all["a"].sessions.withNew(t.Context(), func(c *pgx.Conn) error {
		if err := createMemberSlot(t.Context(), c, away); err != nil {
			return err
		}
		for _, x := range []struct {
			free int64
			want string
		}{{100 << 30, "1"}, {400 << 20, "1"}, {200 << 20, "0"}} {
			p.all["a"].slots.dropForSpace(t.Context(), c, slots, x.free, 10<<30)
			if n := p.query("a", "SELECT count(*)::text FROM pg_replication_slots"); n != x.want {
				t.Errorf("with %d MB free and 300 held back there are %s slots, want %s", x.free>>20, n, x.want)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// TestRewindAfterCheckpoints: a primary dies under load, and both it and its successor have
// made checkpoints by the time that it is rewound. Each removes WAL from before the fork,
// which the rewind needs, or the start after it.
func TestRewindAfterCheckpoints(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Run("killed", func(t *testing.T) { rewindAfterCheckpoints(t, func(p *peers) { killTree(p.all["a"]) }) })
	t.Run("stopped", func(t *testing.T) {
		rewindAfterCheckpoints(t, func(p *peers) {
			p.do("a", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
		})
	})
}

func rewindAfterCheckpoints(t *testing.T, end func(*peers)) {
	p := newPeers(t, "a", "b")
	p.begin("a", "b")
	p.all["b"].Begin(cluster.EnsureSlot{Member: p.member("a")}, func(cluster.Event) {}) // as every member does
	p.until(func() error {
		if p.query("b", "SELECT count(*)::text FROM pg_replication_slots") != "1" {
			return errNotYet
		}
		return nil
	})
	segments := func(on cluster.NodeID) { // about 20 MB of WAL
		p.exec(on, "INSERT INTO public.t (v) SELECT repeat(md5(i::text), 60) FROM generate_series(1, 10000) i")
	}
	segments("a")
	p.exec("a", "CHECKPOINT")
	segments("a")
	p.caughtUp("b", "a")
	b, _ := p.recruit("b")
	p.exec("a", "INSERT INTO public.t (v) VALUES ('nobody has this')")
	end(p)
	p.do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 2, Fork: b.End} })
	p.do("b", func(id uint64) cluster.Effect { return cluster.SetSSN{ID: id, SSN: cluster.SSN{}} })
	for range 3 { // and goes on writing while its WAL is copied
		segments("b")
		p.exec("b", "CHECKPOINT")
	}
	was := p.all["a"].Incarnation()
	p.do("a", func(id uint64) cluster.Effect { return cluster.Rewind{ID: id, Upstream: p.member("b")} })
	p.follow("a", "b", 2)
	p.caughtUp("a", "b")
	if n := p.query("a", "SELECT count(*)::text FROM public.t"); n != "50000" || p.all["a"].Incarnation() != was {
		t.Errorf("%s rows on incarnation %d, want 50000 on %d", n, p.all["a"].Incarnation(), was)
	}
}
