// Package instancetest runs several instances with real servers on this machine, for the tests of their
// parts.
package instancetest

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
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// Peers are some instances on this machine that know each other.
type Peers struct {
	T     *testing.T
	All   map[cluster.NodeID]*Node
	ports map[cluster.NodeID]int
	mu    sync.Mutex
	id    uint64
	Admit func(ctx context.Context, of cluster.NodeID) error // stands in for the network between agents
}

// Node is one instance with its parts and its configuration.
type Node struct {
	*instance.Instance
	instance.Parts
	Cfg instance.Config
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

// NewPeers makes n instances, each with an address of its own and no directory yet.
func NewPeers(t *testing.T, names ...cluster.NodeID) *Peers {
	t.Helper()
	if testing.Short() {
		t.Skip("needs Postgres")
	}
	p := &Peers{T: t, All: map[cluster.NodeID]*Node{}, ports: map[cluster.NodeID]int{}, Admit: func(context.Context, cluster.NodeID) error { return nil }}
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
func (p *Peers) open(name cluster.NodeID, dir, run, address string) {
	p.T.Helper()
	for _, d := range []string{dir, run} {
		if err := os.MkdirAll(d, 0o755); err != nil {
			p.T.Fatal(err)
		}
	}
	cfg := instance.Config{Cluster: "trial", Self: name, BinDir: pgtest.BinDir(p.T), DataDir: filepath.Join(dir, "data"),
		StateDir: filepath.Join(dir, "state"), RunDir: run, Address: address, Port: p.ports[name], OSUser: postgresUser(p.T),
		Own: pgconf.Own{Settings: map[string]string{"shared_buffers": "32MB", "dynamic_shared_memory_type": "mmap", "max_connections": "20"}},
		Peer: func(of cluster.NodeID) (peer.Endpoint, bool) {
			o, ok := p.All[of]
			if !ok {
				return peer.Endpoint{}, false
			}
			return peer.Endpoint{Host: o.Cfg.Address, Port: o.Cfg.Port}, true
		},
		Credential: func(ctx context.Context, of cluster.NodeID) (certs.Credential, error) {
			if err := p.Admit(ctx, of); err != nil {
				return certs.Credential{}, err
			}
			return p.All[of].Issue(name)
		},
		Log: slog.New(slog.NewTextHandler(p.T.Output(), &slog.HandlerOptions{Level: slog.LevelInfo})).With("node", name)}
	opened, err := instance.New(cfg)
	if err != nil {
		p.T.Fatal(err)
	}
	cfg.DataDir = opened.DataDir() // without links
	i := &Node{opened, opened.PartsForTest(), cfg}
	p.All[name] = i
	p.T.Cleanup(func() {
		KillTree(i)
		if err := i.Close(); err != nil {
			p.T.Error(err)
		}
		if p.T.Failed() {
			out, _ := exec.CommandContext(context.Background(), "tail", "-n", "40", i.Env.LogPath()).Output()
			p.T.Logf("log of %s:\n%s", name, out)
		}
	})
}

// KillTree ends every process on the directory at once, as a loss of power would. It returns
// when the instance has noticed, which is later than the processes leave /proc.
func KillTree(i *Node) {
	for _, p := range proc.InDataDir(i.Cfg.DataDir) {
		release := testenv.SharedMemory(p.PID)
		defer release()
	}
	for deadline := time.Now().Add(Patience); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
		left := proc.InDataDir(i.Cfg.DataDir)
		if len(left) == 0 && (i.Postmaster.Current() == nil || i.Env.Lifetime.Err() != nil) {
			return
		}
		for _, p := range left {
			if p.IsPostmaster() || p.PPID == 1 {
				_ = syscall.Kill(p.PID, syscall.SIGKILL)
			}
		}
	}
}

// Try begins an effect and returns its answer, and how long it took.
func (p *Peers) Try(name cluster.NodeID, e func(id uint64) cluster.Effect) (cluster.Done, time.Duration) {
	p.T.Helper()
	p.mu.Lock()
	p.id++
	id := p.id
	p.mu.Unlock()
	answer := make(chan cluster.Done, 2)
	at := time.Now()
	x := e(id)
	if !p.All[name].Begin(x, func(ev cluster.Event) {
		if d, ok := ev.(cluster.Done); ok && d.ID == id {
			answer <- d
		}
	}) {
		p.T.Fatalf("%T is not for an instance", x)
	}
	select {
	case d := <-answer:
		return d, time.Since(at)
	case <-time.After(3 * Patience):
		p.T.Fatalf("%s: no answer to %T", name, x)
		return cluster.Done{}, 0
	}
}

// Do is try for what has to succeed.
func (p *Peers) Do(name cluster.NodeID, e func(id uint64) cluster.Effect) (cluster.Done, time.Duration) {
	p.T.Helper()
	d, took := p.Try(name, e)
	if !d.OK {
		p.T.Fatalf("%s: %T: %s", name, e(0), d.Why)
	}
	return d, took
}

func (p *Peers) Member(name cluster.NodeID) cluster.Member {
	return cluster.Member{Node: name, Incarnation: p.All[name].Incarnation()}
}

// Begin makes the first primary, and clones that follow it. A test that needs a system identifier
// of its own calls the primary's Create first.
func (p *Peers) Begin(primary cluster.NodeID, standbys ...cluster.NodeID) {
	p.T.Helper()
	if n := p.All[primary]; n.Incarnation() == 0 {
		if err := n.createFromTemplate(p.T.Context()); err != nil {
			p.T.Fatal(err)
		}
	}
	p.Do(primary, func(id uint64) cluster.Effect { return cluster.StartPrimary{ID: id} })
	p.Do(primary, func(id uint64) cluster.Effect { return cluster.SetSSN{ID: id, SSN: cluster.SSN{}} })
	p.Exec(primary, "CREATE TABLE public.t (id bigserial PRIMARY KEY, v text)")
	for _, s := range standbys {
		p.Clone(s, primary)
		p.Follow(s, primary, 1)
	}
}

func (p *Peers) Clone(name, from cluster.NodeID) time.Duration {
	p.T.Helper()
	_, took := p.Do(name, func(id uint64) cluster.Effect {
		return cluster.Reclone{ID: id, Upstream: p.Member(from), Name: cluster.Member{Node: name}}
	})
	return took
}

// Follow returns when name streams from upstream, and how long it took to answer.
func (p *Peers) Follow(name, upstream cluster.NodeID, epoch cluster.Epoch) time.Duration {
	p.T.Helper()
	_, took := p.Do(name, func(id uint64) cluster.Effect {
		return cluster.Follow{ID: id, Upstream: p.Member(upstream), Epoch: epoch, Name: p.Member(name)}
	})
	p.Until(func() error { return p.Streams(name, upstream) })
	return took
}

// Streams says whether upstream has a walsender for name, through its own slot.
func (p *Peers) Streams(name, upstream cluster.NodeID) error {
	var n int
	err := p.All[upstream].Sessions.WithNew(p.T.Context(), func(c *pgx.Conn) error {
		return c.QueryRow(p.T.Context(), `SELECT count(*) FROM pg_stat_replication r JOIN pg_replication_slots s ON s.active_pid = r.pid
			WHERE application_name = $1 AND state = 'streaming' AND slot_name = $2`,
			pgname.Member("trial", p.Member(name)), pgname.Slot(p.Member(name))).Scan(&n)
	})
	if err == nil && n != 1 {
		err = fmt.Errorf("%s does not stream from %s", name, upstream)
	}
	return err
}

// Patience is how long anything may take that has to happen.
const Patience = time.Minute

func (p *Peers) Until(fn func() error) {
	p.T.Helper()
	deadline := time.Now().Add(Patience)
	for {
		err := fn()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			p.T.Fatalf("after %v: %v", Patience, err)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// Connected runs fn on a session of the agent's. The agent itself does not wait for
// long to be let in.
func (p *Peers) Connected(name cluster.NodeID, sql string, fn func(c *pgx.Conn) error) {
	p.T.Helper()
	var c *pgx.Conn
	p.Until(func() (err error) { c, err = p.All[name].Sessions.Connect(p.T.Context()); return err })
	defer session.Close(c)
	if err := fn(c); err != nil {
		p.T.Fatalf("%s: %s: %v", name, sql, err)
	}
}

func (p *Peers) Exec(name cluster.NodeID, sql string) {
	p.T.Helper()
	p.Connected(name, sql, func(c *pgx.Conn) error { _, err := c.Exec(p.T.Context(), sql); return err })
}

func (p *Peers) Query(name cluster.NodeID, sql string) (s string) {
	p.T.Helper()
	p.Connected(name, sql, func(c *pgx.Conn) error { return c.QueryRow(p.T.Context(), sql).Scan(&s) })
	return s
}

// Load writes rows at name until the returned function is called, or it dies.
func (p *Peers) Load(name cluster.NodeID) (stop func() (rows int)) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan int)
	i := p.All[name]
	go func() {
		n := 0
		c, err := i.Sessions.Connect(ctx)
		for err == nil && ctx.Err() == nil {
			if _, err = c.Exec(ctx, "INSERT INTO public.t (v) SELECT repeat('x', 1000 * (g % 4)) FROM generate_series(1, 10) g"); err == nil {
				n += 10
			}
		}
		if c != nil {
			session.Close(c)
		}
		done <- n
	}()
	return func() int { cancel(); return <-done }
}

// Recruit does to a standby what an election does, and says how long that took.
func (p *Peers) Recruit(name cluster.NodeID) (cluster.Postgres, time.Duration) {
	p.T.Helper()
	_, a := p.Do(name, func(id uint64) cluster.Effect { return cluster.UnlinkCredential{ID: id} })
	_, b := p.Do(name, func(id uint64) cluster.Effect { return cluster.StopReceivers{ID: id} })
	d, c := p.Do(name, func(id uint64) cluster.Effect { return cluster.InspectWAL{ID: id} })
	// A child that was forked just now has no title yet, and may be anybody's; one that the server
	// began before it read that there is no upstream cannot authenticate, and goes.
	p.Until(func() error {
		left := p.All[name].Postmaster.Receivers()
		for _, r := range left {
			if strings.Contains(r.Title, "streaming") {
				p.T.Fatalf("%s: a walreceiver lives after the cut: %+v", name, r)
			}
		}
		if len(left) > 0 {
			return ErrNotYet
		}
		return nil
	})
	p.T.Logf("%s: unlinked %v, receivers stopped %v, WAL inspected %v: ends at %s of timeline %d", name, Ms(a), Ms(b), Ms(c),
		wal.Text(d.Postgres.End), d.Postgres.History[len(d.Postgres.History)-1].Timeline)
	return *d.Postgres, a + b + c
}

func Ms(d time.Duration) time.Duration { return d.Round(100 * time.Microsecond) }

var ErrNotYet = errors.New("not yet")

// Again ends name's agent and begins its next life, as far as it is let.
func (p *Peers) Again(name cluster.NodeID) error {
	p.T.Helper()
	i := p.All[name]
	if err := i.Close(); err != nil {
		p.T.Fatal(err)
	}
	if err := instance.CheckDirectory(p.T.Context(), i.Cfg, false); err != nil {
		return err
	}
	next, err := instance.New(i.Cfg)
	if err != nil {
		return err
	}
	p.All[name] = &Node{next, next.PartsForTest(), i.Cfg}
	p.T.Cleanup(func() { _ = next.Close() })
	return nil
}

// CaughtUp waits until standby has replayed what primary has written by now.
func (p *Peers) CaughtUp(standby, primary cluster.NodeID) {
	p.T.Helper()
	end := p.Query(primary, "SELECT pg_current_wal_flush_lsn()::text")
	p.Until(func() error {
		if p.Query(standby, "SELECT (pg_last_wal_replay_lsn() >= '"+end+"')::text") != "true" {
			return ErrNotYet
		}
		return nil
	})
}

// ScratchRoot returns the parent for test data directories: tmpfs if it is large
// enough, since flushes dominate initdb and base backups, or "" for the default.
func ScratchRoot() string {
	if free, err := diskspace.Free("/dev/shm"); err == nil && free > 4<<30 {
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
		if err = os.WriteFile(file, nil, 0o644); err == nil {
			err = os.Chmod(file, 0o644)
		}
		if err == nil {
			err = os.Truncate(file, int64(control.SegSize))
		}
	}
	if err != nil {
		t.Fatal(err)
	}
}
