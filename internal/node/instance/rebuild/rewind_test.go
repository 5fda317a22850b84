package rebuild_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// failingRewind has a node's pg_rewind say something and fail.
func failingRewind(p *instancetest.Peers, name cluster.NodeID, says string) (mend func()) {
	p.T.Helper()
	return program(p, name, "pg_rewind", "echo 'pg_rewind: "+says+"' >&2\nexit 1\n")
}

// program has a node run a script in the place of one of PostgreSQL's programs, which is $real there.
func program(p *instancetest.Peers, name cluster.NodeID, program, script string) (mend func()) {
	p.T.Helper()
	i, bin := p.All[name], p.T.TempDir()
	for _, dir := range []string{bin, filepath.Dir(bin)} { // what t.TempDir made
		if err := os.Chmod(dir, 0o755); err != nil {
			p.T.Fatal(err)
		}
	}
	was := i.Env.BinDir
	all, _ := filepath.Glob(was + "/*")
	for _, prog := range all {
		if filepath.Base(prog) != program {
			if err := os.Symlink(prog, filepath.Join(bin, filepath.Base(prog))); err != nil {
				p.T.Fatal(err)
			}
		}
	}
	if err := os.WriteFile(filepath.Join(bin, program), []byte("#!/bin/sh\nreal="+filepath.Join(was, program)+"\n"+script), 0o755); err != nil {
		p.T.Fatal(err)
	}
	i.Env.BinDir = bin
	return func() { i.Env.BinDir = was }
}

// diverged is a primary b, and a dead a that led before it and wrote on.
func diverged(t *testing.T) *instancetest.Peers {
	t.Helper()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	instancetest.KillTree(p.All["a"])
	b, _ := p.Recruit("b")
	p.Do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 2, Fork: b.End} })
	p.Do("a", func(id uint64) cluster.Effect { return cluster.StartPrimary{ID: id} })
	p.Exec("a", "INSERT INTO public.t (v) VALUES ('nobody has this')")
	instancetest.KillTree(p.All["a"])
	return p
}

// TestRewindFails: a rewind that fails before it changed anything is tried again; one
// that fails later leaves a directory that has to be cloned.
func TestRewindFails(t *testing.T) {
	t.Parallel()
	p := diverged(t)
	a := p.All["a"]
	rewind := func(id uint64) cluster.Effect { return cluster.Rewind{ID: id, Upstream: p.Member("b")} }

	mend := failingRewind(p, "a", "error: could not fetch remote file: server closed the connection unexpectedly")
	d, _ := p.Try("a", rewind)
	mend()
	if d.OK || d.Postgres.NeedsClone || !strings.Contains(d.Why, "closed the connection") {
		t.Fatalf("after a rewind that only read: %+v", d)
	}
	if !fileops.Exists(filepath.Join(a.Cfg.DataDir, "standby.signal")) {
		t.Error("whoever starts it gets a primary")
	}
	mend = failingRewind(p, "a", "error: could not find previous WAL record at 0/55ABF20: invalid record length at 0/55ABF20: wanted 24, got 0")
	d, _ = p.Try("a", rewind)
	mend()
	if d.OK || !d.Postgres.NeedsClone {
		t.Fatalf("after a rewind that can never be: %+v", d)
	}
	p.Do("a", rewind)
	p.Follow("a", "b", 2)

	p.Do("a", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
	p.Do("a", func(id uint64) cluster.Effect { return cluster.StartPrimary{ID: id} })
	instancetest.KillTree(a)
	mend = failingRewind(p, "a", "need to copy 5 MB (total source directory size is 30 MB)")
	d, _ = p.Try("a", rewind)
	mend()
	if d.OK || !d.Postgres.NeedsClone || d.Postgres.Replayable != 0 {
		t.Fatalf("after a rewind that failed half way: %+v", d)
	}
	if d, _ := p.Try("a", func(id uint64) cluster.Effect { return cluster.StartPrimary{ID: id} }); d.OK || !strings.Contains(d.Why, "recloned") {
		t.Fatalf("a directory of two servers' pages is started: %+v", d)
	}
	p.Clone("a", "b")
	p.Follow("a", "b", 2)
}

// TestRecoveryBeforeRewind: while a directory is only recovered for its rewind, an agent
// that ends leaves one that is as good as before.
func TestRecoveryBeforeRewind(t *testing.T) {
	t.Parallel()
	p := diverged(t)
	a := p.All["a"]
	recovers := func() bool {
		all, _ := filepath.Glob("/proc/[0-9]*/cmdline")
		return slices.ContainsFunc(all, func(path string) bool {
			line, _ := os.ReadFile(path)
			return strings.Contains(string(line), "--single") && strings.Contains(string(line), a.Cfg.DataDir)
		})
	}
	mend := program(p, "a", "postgres", `case "$1" in --single) sleep 1;; esac`+"\nexec $real \"$@\"\n")
	defer mend()
	done := make(chan cluster.Done, 1)
	a.Begin(cluster.Rewind{ID: 1 << 20, Upstream: p.Member("b")}, func(e cluster.Event) {
		if d, ok := e.(cluster.Done); ok {
			done <- d
		}
	})
	p.Until(func() error {
		if !recovers() {
			return instancetest.ErrNotYet
		}
		return nil
	})
	if a.Data.RewindInterrupted() && recovers() {
		t.Error("it counts as half rewound, and would be copied anew")
	}
	if d := <-done; !d.OK {
		t.Fatal(d.Why)
	}
	p.Follow("a", "b", 2)
}

// TestCloneTidies: slots that clones of this node's left are dropped, others stay; and a
// clone that this node's programs could not run is refused before it is made.
func TestCloneTidies(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a")
	b := p.All["b"]
	left, other := pgname.Slot(cluster.Member{Node: "b", Incarnation: 1<<52 | 7}), pgname.Slot(cluster.Member{Node: "c", Incarnation: 1<<52 | 8})
	for _, slot := range []string{left, other, "somebodys_own"} {
		p.Exec("a", "SELECT pg_create_physical_replication_slot('"+slot+"', true)")
	}
	b.Env.Major++
	if d, _ := p.Try("b", func(id uint64) cluster.Effect { return cluster.Reclone{ID: id, Upstream: p.Member("a")} }); d.OK || !strings.Contains(d.Why, "postgres.bin") {
		t.Errorf("a clone from another major: %+v", d)
	}
	if fileops.Exists(b.Staging.NewDir()) || fileops.Exists(b.Cfg.DataDir) {
		t.Error("it was begun")
	}
	b.Env.Major--
	p.Clone("b", "a")
	p.Follow("b", "a", 1)
	got := strings.Fields(p.Query("a", "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots"))
	if want := []string{pgname.Slot(p.Member("b")), other, "somebodys_own"}; strings.Join(got, " ") != strings.Join(want, " ") {
		t.Errorf("slots %v, want %v", got, want)
	}
}

// TestTidy: the next life removes what a clone left that was killed, but never the only
// thing that is there.
func TestTidy(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a")
	a := p.All["a"]
	for _, dir := range []string{a.Staging.NewDir(), a.Cfg.DataDir + ".holdfast-old"} {
		if err := os.MkdirAll(filepath.Join(dir, "base"), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	a.Staging.CleanUp()
	if !fileops.Exists(a.Cfg.DataDir + ".holdfast-old") {
		t.Fatal("a former directory went although there is no other")
	}
	if _, err := a.Create(t.Context()); err != nil {
		t.Fatal(err)
	}
	a.Staging.CleanUp()
	if fileops.Exists(a.Cfg.DataDir+".holdfast-old") || fileops.Exists(a.Staging.NewDir()) {
		t.Error("what a clone left is still there")
	}
	if !fileops.Exists(filepath.Join(a.Cfg.DataDir, "PG_VERSION")) {
		t.Fatal("the directory itself is gone")
	}
}

// TestStartLacksWAL: a standby that needs WAL to become consistent, which its upstream has
// no more, does not wait for it for ever: it has to be cloned.
func TestStartLacksWAL(t *testing.T) {
	testenv.SkipUnlessLong(t)
	keep := func(string) error { return nil }
	blank := func(path string) error { return os.WriteFile(path, make([]byte, 16<<20), 0o600) }
	for name, lose := range map[string][2]func(segment string) error{ // up to the last checkpoint's, and later ones
		"what makes it consistent": {keep, os.Remove},
		"its checkpoint":           {os.Remove, keep},
		"what is in those files":   {blank, keep},
		"everything":               {os.Remove, os.Remove},
	} {
		t.Run(name, func(t *testing.T) { startLacks(t, lose[0], lose[1]) })
	}
}

func startLacks(t *testing.T, early, late func(segment string) error) {
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	b := p.All["b"]
	p.Exec("b", "CHECKPOINT")
	first := p.Query("a", "SELECT pg_walfile_name(pg_current_wal_lsn())")
	// More than the buffers hold: pages are written out, and need this WAL from then on.
	p.Exec("a", "INSERT INTO public.t (v) SELECT md5(g::text) || md5((-g)::text) FROM generate_series(1, 500000) g")
	end := p.Query("a", "SELECT pg_current_wal_lsn()::text")
	p.Until(func() error {
		if p.Query("b", "SELECT (pg_last_wal_replay_lsn() >= '"+end+"')::text") != "true" {
			return instancetest.ErrNotYet
		}
		return nil
	})
	instancetest.KillTree(b)
	all, _ := filepath.Glob(filepath.Join(b.Cfg.DataDir, "pg_wal", "0000*"))
	for _, seg := range all {
		lose := early
		if filepath.Base(seg) > first {
			lose = late
		}
		if err := lose(seg); err != nil {
			t.Fatal(err)
		}
	}
	p.Until(func() error { // until its stream is known to be gone
		return p.All["a"].Sessions.Exec(t.Context(), "SELECT pg_drop_replication_slot($1)", pgname.Slot(p.Member("b")))
	})
	for range 2 {
		p.Exec("a", "SELECT pg_switch_wal()")
		p.Exec("a", "CHECKPOINT")
	}
	d, took := p.Try("b", func(id uint64) cluster.Effect {
		return cluster.Follow{ID: id, Upstream: p.Member("a"), Epoch: 2, Name: p.Member("b")}
	})
	at := time.Now()
	p.Until(func() error { // it may have been answered before that was found
		if v := b.Monitor.PollOnSpare(t.Context()); !v.NeedsClone {
			return instancetest.ErrNotYet
		}
		return nil
	})
	t.Logf("answered after %v (%v, %s), found %v later", instancetest.Ms(took), d.OK, d.Why, instancetest.Ms(time.Since(at)))
	p.Clone("b", "a")
	p.Follow("b", "a", 2)
}

// TestAstrayDoesNotStream: a standby whose WAL went on beyond the fork, by less than a
// segment, is admitted by Postgres, which counts its position as a confirmation. It is kept
// from streaming whether it runs or not, and its stream is ended should it come about.
func TestAstrayDoesNotStream(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b", "c")
	p.Begin("a", "b", "c")
	write := func(v string, has cluster.NodeID) {
		t.Helper()
		p.Exec("a", "INSERT INTO public.t (v) VALUES ('"+v+"')")
		end := p.Query("a", "SELECT pg_current_wal_flush_lsn()::text")
		p.Until(func() error {
			if p.Query(has, "SELECT (pg_last_wal_replay_lsn() >= '"+end+"')::text") != "true" {
				return instancetest.ErrNotYet
			}
			return nil
		})
	}
	write("everybody has this", "b") // the fork is to lie within a segment
	b, _ := p.Recruit("b")
	write("c has this, b has not", "c")
	d, _ := p.Do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 2, Fork: b.End} })
	chain := d.Postgres.History
	follow := func(name cluster.NodeID) cluster.Done {
		t.Helper()
		d, _ := p.Try(name, func(id uint64) cluster.Effect {
			return cluster.Follow{ID: id, Upstream: p.Member("b"), Epoch: 2, Name: p.Member(name)}
		})
		return d
	}
	for _, name := range []cluster.NodeID{"c", "a"} { // c runs, and still receives from a
		if name == "a" {
			instancetest.KillTree(p.All["a"])
		}
		if err := p.All[name].SetChain(chain); err != nil {
			t.Fatal(err)
		}
		if d := follow(name); d.OK || !strings.Contains(d.Why, "rewound first") {
			t.Errorf("%s follows, beyond the fork at %X: %+v", name, b.End, d)
		}
		if err := p.Streams(name, "b"); err == nil {
			t.Errorf("%s streams", name)
		}
	}
	// Should one come about all the same, it does not count for long.
	if err := os.Remove(filepath.Join(p.All["a"].Cfg.RunDir, "forks")); err != nil {
		t.Fatal(err)
	}
	follow("a")
	for began := time.Now(); time.Since(began) < 2*time.Second; time.Sleep(5 * time.Millisecond) {
		for _, s := range p.All["b"].Monitor.PollOnSpare(t.Context()).Senders {
			if s.Member == p.Member("a") && s.Flush > b.End {
				t.Fatalf("its stream counts: %+v", s)
			}
		}
	}
}

// TestRewindAfterCheckpoints: a primary dies under load, and both it and its successor have
// made checkpoints by the time that it is rewound. Each removes WAL from before the fork,
// which the rewind needs, or the start after it.
func TestRewindAfterCheckpoints(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Run("killed", func(t *testing.T) {
		rewindAfterCheckpoints(t, func(p *instancetest.Peers) { instancetest.KillTree(p.All["a"]) })
	})
	t.Run("stopped", func(t *testing.T) {
		rewindAfterCheckpoints(t, func(p *instancetest.Peers) {
			p.Do("a", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
		})
	})
}

func rewindAfterCheckpoints(t *testing.T, end func(*instancetest.Peers)) {
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	p.All["b"].Begin(cluster.EnsureSlot{Member: p.Member("a")}, func(cluster.Event) {}) // as every member does
	p.Until(func() error {
		if p.Query("b", "SELECT count(*)::text FROM pg_replication_slots") != "1" {
			return instancetest.ErrNotYet
		}
		return nil
	})
	segments := func(on cluster.NodeID) { // about 20 MB of WAL
		p.Exec(on, "INSERT INTO public.t (v) SELECT repeat(md5(i::text), 60) FROM generate_series(1, 10000) i")
	}
	segments("a")
	p.Exec("a", "CHECKPOINT")
	segments("a")
	p.CaughtUp("b", "a")
	b, _ := p.Recruit("b")
	p.Exec("a", "INSERT INTO public.t (v) VALUES ('nobody has this')")
	end(p)
	p.Do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 2, Fork: b.End} })
	p.Do("b", func(id uint64) cluster.Effect { return cluster.SetSSN{ID: id, SSN: cluster.SSN{}} })
	for range 3 { // and goes on writing while its WAL is copied
		segments("b")
		p.Exec("b", "CHECKPOINT")
	}
	was := p.All["a"].Incarnation()
	p.Do("a", func(id uint64) cluster.Effect { return cluster.Rewind{ID: id, Upstream: p.Member("b")} })
	p.Follow("a", "b", 2)
	p.CaughtUp("a", "b")
	if n := p.Query("a", "SELECT count(*)::text FROM public.t"); n != "50000" || p.All["a"].Incarnation() != was {
		t.Errorf("%s rows on incarnation %d, want 50000 on %d", n, p.All["a"].Incarnation(), was)
	}
}
