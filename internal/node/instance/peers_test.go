package instance

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// peers are some instances on this machine that know each other.
type peers struct {
	t     *testing.T
	all   map[cluster.NodeID]*Instance
	ports map[cluster.NodeID]int
	mu    sync.Mutex
	id    uint64
	admit func(ctx context.Context, of cluster.NodeID) error // stands in for the network between agents
}

// postgresBin skips where there is no Postgres.
func postgresBin(t *testing.T) string {
	t.Helper()
	bin, err := postgres.FindBinDir(os.Getenv("HOLDFAST_PG_BINDIR"))
	if err != nil {
		t.Skip(err)
	}
	return bin
}

// postgresUser is whom Postgres runs as.
func postgresUser(t *testing.T) string {
	t.Helper()
	if os.Geteuid() != 0 {
		return ""
	}
	for _, name := range []string{"postgres", "nobody"} {
		if _, err := user.Lookup(name); err == nil {
			return name
		}
	}
	t.Skip("needs a user postgres or nobody: Postgres does not run as root")
	return ""
}

// newPeers makes n instances, each with an address of its own and no directory yet.
func newPeers(t *testing.T, names ...cluster.NodeID) *peers {
	t.Helper()
	if testing.Short() {
		t.Skip("needs Postgres")
	}
	p := &peers{t: t, all: map[cluster.NodeID]*Instance{}, ports: map[cluster.NodeID]int{}, admit: func(context.Context, cluster.NodeID) error { return nil }}
	root, err := os.MkdirTemp(ScratchRoot(), "hfi")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(root, root+".link"); err != nil { // /proc names directories without links
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.Remove(root + ".link") })
	run, err := os.MkdirTemp("/dev/shm", "hfi")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = os.RemoveAll(root), os.RemoveAll(run) })
	for _, dir := range []string{root, run} {
		if err := os.Chmod(dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for n, name := range names {
		p.ports[name] = testenv.Port(t)
		p.open(name, filepath.Join(root+".link", string(name)), filepath.Join(run, string(name)), fmt.Sprintf("127.0.0.%d", n+1))
	}
	return p
}

// open begins a life of name's agent.
func (p *peers) open(name cluster.NodeID, dir, run, address string) {
	p.t.Helper()
	for _, d := range []string{dir, run} {
		if err := os.MkdirAll(d, 0o755); err != nil {
			p.t.Fatal(err)
		}
	}
	cfg := Config{Cluster: "trial", Self: name, BinDir: postgresBin(p.t), DataDir: filepath.Join(dir, "data"),
		StateDir: filepath.Join(dir, "state"), RunDir: run, Address: address, Port: p.ports[name], OSUser: postgresUser(p.t),
		Own: Own{Settings: map[string]string{"shared_buffers": "32MB", "dynamic_shared_memory_type": "mmap", "max_connections": "20"}},
		Peer: func(of cluster.NodeID) (Endpoint, bool) {
			o, ok := p.all[of]
			if !ok {
				return Endpoint{}, false
			}
			return Endpoint{o.cfg.Address, o.cfg.Port}, true
		},
		Credential: func(ctx context.Context, of cluster.NodeID) (Credential, error) {
			if err := p.admit(ctx, of); err != nil {
				return Credential{}, err
			}
			return p.all[of].Issue(name)
		},
		Log: slog.New(slog.NewTextHandler(p.t.Output(), &slog.HandlerOptions{Level: slog.LevelInfo})).With("node", name)}
	i, err := New(cfg)
	if err != nil {
		p.t.Fatal(err)
	}
	p.all[name] = i
	p.t.Cleanup(func() {
		killTree(i)
		if err := i.Close(); err != nil {
			p.t.Error(err)
		}
		if p.t.Failed() {
			out, _ := exec.Command("tail", "-n", "40", i.logPath()).Output()
			p.t.Logf("log of %s:\n%s", name, out)
		}
	})
}

// killTree ends every process on the directory at once, as a loss of power would. It returns
// when the instance has noticed, which is later than the processes leave /proc.
func killTree(i *Instance) {
	for _, p := range proc.InDataDir(i.cfg.DataDir) {
		release := testenv.SharedMemory(p.PID)
		defer release()
	}
	for deadline := time.Now().Add(patience); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
		left := proc.InDataDir(i.cfg.DataDir)
		if len(left) == 0 && (i.postmaster.current() == nil || i.ctx.Err() != nil) {
			return
		}
		for _, p := range left {
			if p.IsPostmaster() || p.PPID == 1 {
				_ = syscall.Kill(p.PID, syscall.SIGKILL)
			}
		}
	}
}

// try begins an effect and returns its answer, and how long it took.
func (p *peers) try(name cluster.NodeID, e func(id uint64) cluster.Effect) (cluster.Done, time.Duration) {
	p.t.Helper()
	p.mu.Lock()
	p.id++
	id := p.id
	p.mu.Unlock()
	answer := make(chan cluster.Done, 2)
	at := time.Now()
	x := e(id)
	if !p.all[name].Begin(x, func(ev cluster.Event) {
		if d, ok := ev.(cluster.Done); ok && d.ID == id {
			answer <- d
		}
	}) {
		p.t.Fatalf("%T is not for an instance", x)
	}
	select {
	case d := <-answer:
		return d, time.Since(at)
	case <-time.After(3 * patience):
		p.t.Fatalf("%s: no answer to %T", name, x)
		return cluster.Done{}, 0
	}
}

// do is try for what has to succeed.
func (p *peers) do(name cluster.NodeID, e func(id uint64) cluster.Effect) (cluster.Done, time.Duration) {
	p.t.Helper()
	d, took := p.try(name, e)
	if !d.OK {
		p.t.Fatalf("%s: %T: %s", name, e(0), d.Why)
	}
	return d, took
}

func (p *peers) member(name cluster.NodeID) cluster.Member {
	return cluster.Member{Node: name, Incarnation: p.all[name].Incarnation()}
}

// begin makes the first primary, and clones that follow it.
func (p *peers) begin(primary cluster.NodeID, standbys ...cluster.NodeID) {
	p.t.Helper()
	if _, err := p.all[primary].Create(p.t.Context()); err != nil {
		p.t.Fatal(err)
	}
	p.do(primary, func(id uint64) cluster.Effect { return cluster.StartPrimary{ID: id} })
	p.do(primary, func(id uint64) cluster.Effect { return cluster.SetSSN{ID: id, SSN: cluster.SSN{}} })
	p.exec(primary, "CREATE TABLE public.t (id bigserial PRIMARY KEY, v text)")
	for _, s := range standbys {
		p.clone(s, primary)
		p.follow(s, primary, 1)
	}
}

func (p *peers) clone(name, from cluster.NodeID) time.Duration {
	p.t.Helper()
	_, took := p.do(name, func(id uint64) cluster.Effect {
		return cluster.Reclone{ID: id, Upstream: p.member(from), Name: cluster.Member{Node: name}}
	})
	return took
}

// follow returns when name streams from upstream, and how long it took to answer.
func (p *peers) follow(name, upstream cluster.NodeID, epoch cluster.Epoch) time.Duration {
	p.t.Helper()
	_, took := p.do(name, func(id uint64) cluster.Effect {
		return cluster.Follow{ID: id, Upstream: p.member(upstream), Epoch: epoch, Name: p.member(name)}
	})
	p.until(func() error { return p.streams(name, upstream) })
	return took
}

// streams says whether upstream has a walsender for name, through its own slot.
func (p *peers) streams(name, upstream cluster.NodeID) error {
	var n int
	err := p.all[upstream].sessions.withNew(p.t.Context(), func(c *pgx.Conn) error {
		return c.QueryRow(p.t.Context(), `SELECT count(*) FROM pg_stat_replication r JOIN pg_replication_slots s ON s.active_pid = r.pid
			WHERE application_name = $1 AND state = 'streaming' AND slot_name = $2`,
			MemberName("trial", p.member(name)), SlotName(p.member(name))).Scan(&n)
	})
	if err == nil && n != 1 {
		err = fmt.Errorf("%s does not stream from %s", name, upstream)
	}
	return err
}

// patience is how long anything may take that has to happen.
const patience = time.Minute

func (p *peers) until(fn func() error) {
	p.t.Helper()
	deadline := time.Now().Add(patience)
	for {
		err := fn()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			p.t.Fatalf("after %v: %v", patience, err)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// connected runs fn on a session of the agent's. The agent itself does not wait for
// long to be let in.
func (p *peers) connected(name cluster.NodeID, sql string, fn func(c *pgx.Conn) error) {
	p.t.Helper()
	var c *pgx.Conn
	p.until(func() (err error) { c, err = p.all[name].sessions.connect(p.t.Context()); return err })
	defer closeConn(c)
	if err := fn(c); err != nil {
		p.t.Fatalf("%s: %s: %v", name, sql, err)
	}
}

func (p *peers) exec(name cluster.NodeID, sql string) {
	p.t.Helper()
	p.connected(name, sql, func(c *pgx.Conn) error { _, err := c.Exec(p.t.Context(), sql); return err })
}

func (p *peers) query(name cluster.NodeID, sql string) (s string) {
	p.t.Helper()
	p.connected(name, sql, func(c *pgx.Conn) error { return c.QueryRow(p.t.Context(), sql).Scan(&s) })
	return s
}

// load writes rows at name until the returned function is called, or it dies.
func (p *peers) load(name cluster.NodeID) (stop func() (rows int)) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan int)
	i := p.all[name]
	go func() {
		n := 0
		c, err := i.sessions.connect(ctx)
		for err == nil && ctx.Err() == nil {
			if _, err = c.Exec(ctx, "INSERT INTO public.t (v) SELECT repeat('x', 1000 * (g % 4)) FROM generate_series(1, 10) g"); err == nil {
				n += 10
			}
		}
		if c != nil {
			closeConn(c)
		}
		done <- n
	}()
	return func() int { cancel(); return <-done }
}

// recruit does to a standby what an election does, and says how long that took.
func (p *peers) recruit(name cluster.NodeID) (cluster.Postgres, time.Duration) {
	p.t.Helper()
	_, a := p.do(name, func(id uint64) cluster.Effect { return cluster.UnlinkCredential{ID: id} })
	_, b := p.do(name, func(id uint64) cluster.Effect { return cluster.StopReceivers{ID: id} })
	d, c := p.do(name, func(id uint64) cluster.Effect { return cluster.InspectWAL{ID: id} })
	// A child that was forked just now has no title yet, and may be anybody's; one that the server
	// began before it read that there is no upstream cannot authenticate, and goes.
	p.until(func() error {
		left := p.all[name].postmaster.receivers()
		for _, r := range left {
			if strings.Contains(r.Title, "streaming") {
				p.t.Fatalf("%s: a walreceiver lives after the cut: %+v", name, r)
			}
		}
		if len(left) > 0 {
			return errNotYet
		}
		return nil
	})
	p.t.Logf("%s: unlinked %v, receivers stopped %v, WAL inspected %v: ends at %s of timeline %d", name, ms(a), ms(b), ms(c),
		wal.Text(d.Postgres.End), d.Postgres.History[len(d.Postgres.History)-1].Timeline)
	return *d.Postgres, a + b + c
}

func ms(d time.Duration) time.Duration { return d.Round(100 * time.Microsecond) }

var errNotYet = errors.New("not yet")

// again ends name's agent and begins its next life, as far as it is let.
func (p *peers) again(name cluster.NodeID) error {
	p.t.Helper()
	i := p.all[name]
	if err := i.Close(); err != nil {
		p.t.Fatal(err)
	}
	if err := CheckDirectory(p.t.Context(), i.cfg, false); err != nil {
		return err
	}
	next, err := New(i.cfg)
	if err != nil {
		return err
	}
	p.all[name] = next
	p.t.Cleanup(func() { _ = next.Close() })
	return nil
}

// caughtUp waits until standby has replayed what primary has written by now.
func (p *peers) caughtUp(standby, primary cluster.NodeID) {
	p.t.Helper()
	end := p.query(primary, "SELECT pg_current_wal_flush_lsn()::text")
	p.until(func() error {
		if p.query(standby, "SELECT (pg_last_wal_replay_lsn() >= '"+end+"')::text") != "true" {
			return errNotYet
		}
		return nil
	})
}

// ScratchRoot returns the parent for test data directories: tmpfs if it is large
// enough, since flushes dominate initdb and base backups, or "" for the default.
func ScratchRoot() string {
	if free, err := freeSpace("/dev/shm"); err == nil && free > 4<<30 {
		return "/dev/shm"
	}
	return ""
}

// AddUnusedSegments adds zero-filled segments, as Postgres preallocates them. There are so many
// that a directory listing almost surely begins with one.
func AddUnusedSegments(t *testing.T, data string) {
	t.Helper()
	control, err := wal.Inspect(data, wal.Options{})
	for n := uint64(0); n < 200 && err == nil; n++ {
		file := filepath.Join(data, "pg_wal", wal.NthSegment(1, 1000+n, control.SegSize).Name())
		err = errors.Join(os.WriteFile(file, nil, 0o644), os.Chmod(file, 0o644), os.Truncate(file, int64(control.SegSize)))
	}
	if err != nil {
		t.Fatal(err)
	}
}
