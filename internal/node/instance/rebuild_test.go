package instance

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// failingRewind has a node's pg_rewind say something and fail.
func failingRewind(p *peers, name cluster.NodeID, says string) (mend func()) {
	p.t.Helper()
	return program(p, name, "pg_rewind", "echo 'pg_rewind: "+says+"' >&2\nexit 1\n")
}

// program has a node run a script in the place of one of PostgreSQL's programs, which is $real there.
func program(p *peers, name cluster.NodeID, program, script string) (mend func()) {
	p.t.Helper()
	i, bin := p.all[name], p.t.TempDir()
	for _, dir := range []string{bin, filepath.Dir(bin)} { // what t.TempDir made
		if err := os.Chmod(dir, 0o755); err != nil {
			p.t.Fatal(err)
		}
	}
	was := i.env.cfg.BinDir
	all, _ := filepath.Glob(was + "/*")
	for _, prog := range all {
		if filepath.Base(prog) != program {
			if err := os.Symlink(prog, filepath.Join(bin, filepath.Base(prog))); err != nil {
				p.t.Fatal(err)
			}
		}
	}
	if err := os.WriteFile(filepath.Join(bin, program), []byte("#!/bin/sh\nreal="+filepath.Join(was, program)+"\n"+script), 0o755); err != nil {
		p.t.Fatal(err)
	}
	i.env.cfg.BinDir = bin
	return func() { i.env.cfg.BinDir = was }
}

// diverged is a primary b, and a dead a that led before it and wrote on.
func diverged(t *testing.T) *peers {
	t.Helper()
	p := newPeers(t, "a", "b")
	p.begin("a", "b")
	killTree(p.all["a"])
	b, _ := p.recruit("b")
	p.do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 2, Fork: b.End} })
	p.do("a", func(id uint64) cluster.Effect { return cluster.StartPrimary{ID: id} })
	p.exec("a", "INSERT INTO public.t (v) VALUES ('nobody has this')")
	killTree(p.all["a"])
	return p
}

// TestRewindFails: a rewind that fails before it changed anything is tried again; one
// that fails later leaves a directory that has to be cloned.
func TestRewindFails(t *testing.T) {
	t.Parallel()
	p := diverged(t)
	a := p.all["a"]
	rewind := func(id uint64) cluster.Effect { return cluster.Rewind{ID: id, Upstream: p.member("b")} }

	mend := failingRewind(p, "a", "error: could not fetch remote file: server closed the connection unexpectedly")
	d, _ := p.try("a", rewind)
	mend()
	if d.OK || d.Postgres.NeedsClone || !strings.Contains(d.Why, "closed the connection") {
		t.Fatalf("after a rewind that only read: %+v", d)
	}
	if !exists(filepath.Join(a.cfg.DataDir, "standby.signal")) {
		t.Error("whoever starts it gets a primary")
	}
	mend = failingRewind(p, "a", "error: could not find previous WAL record at 0/55ABF20: invalid record length at 0/55ABF20: wanted 24, got 0")
	d, _ = p.try("a", rewind)
	mend()
	if d.OK || !d.Postgres.NeedsClone {
		t.Fatalf("after a rewind that can never be: %+v", d)
	}
	p.do("a", rewind)
	p.follow("a", "b", 2)

	p.do("a", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
	p.do("a", func(id uint64) cluster.Effect { return cluster.StartPrimary{ID: id} })
	killTree(a)
	mend = failingRewind(p, "a", "need to copy 5 MB (total source directory size is 30 MB)")
	d, _ = p.try("a", rewind)
	mend()
	if d.OK || !d.Postgres.NeedsClone || d.Postgres.Replayable != 0 {
		t.Fatalf("after a rewind that failed half way: %+v", d)
	}
	if d, _ := p.try("a", func(id uint64) cluster.Effect { return cluster.StartPrimary{ID: id} }); d.OK || !strings.Contains(d.Why, "recloned") {
		t.Fatalf("a directory of two servers' pages is started: %+v", d)
	}
	p.clone("a", "b")
	p.follow("a", "b", 2)
}

// TestRecoveryBeforeRewind: while a directory is only recovered for its rewind, an agent
// that ends leaves one that is as good as before.
func TestRecoveryBeforeRewind(t *testing.T) {
	t.Parallel()
	p := diverged(t)
	a := p.all["a"]
	recovers := func() bool {
		all, _ := filepath.Glob("/proc/[0-9]*/cmdline")
		return slices.ContainsFunc(all, func(path string) bool {
			line, _ := os.ReadFile(path)
			return strings.Contains(string(line), "--single") && strings.Contains(string(line), a.cfg.DataDir)
		})
	}
	mend := program(p, "a", "postgres", `case "$1" in --single) sleep 1;; esac`+"\nexec $real \"$@\"\n")
	defer mend()
	done := make(chan cluster.Done, 1)
	a.Begin(cluster.Rewind{ID: 1 << 20, Upstream: p.member("b")}, func(e cluster.Event) {
		if d, ok := e.(cluster.Done); ok {
			done <- d
		}
	})
	p.until(func() error {
		if !recovers() {
			return errNotYet
		}
		return nil
	})
	if a.data.rewindInterrupted() && recovers() {
		t.Error("it counts as half rewound, and would be copied anew")
	}
	if d := <-done; !d.OK {
		t.Fatal(d.Why)
	}
	p.follow("a", "b", 2)
}

// TestCloneTidies: slots that clones of this node's left are dropped, others stay; and a
// clone that this node's programs could not run is refused before it is made.
func TestCloneTidies(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.begin("a")
	b := p.all["b"]
	left, other := SlotName(cluster.Member{Node: "b", Incarnation: 1<<52 | 7}), SlotName(cluster.Member{Node: "c", Incarnation: 1<<52 | 8})
	for _, slot := range []string{left, other, "somebodys_own"} {
		p.exec("a", "SELECT pg_create_physical_replication_slot('"+slot+"', true)")
	}
	b.major++
	if d, _ := p.try("b", func(id uint64) cluster.Effect { return cluster.Reclone{ID: id, Upstream: p.member("a")} }); d.OK || !strings.Contains(d.Why, "postgres.bin") {
		t.Errorf("a clone from another major: %+v", d)
	}
	if exists(b.staging.newDir()) || exists(b.cfg.DataDir) {
		t.Error("it was begun")
	}
	b.major--
	p.clone("b", "a")
	p.follow("b", "a", 1)
	got := strings.Fields(p.query("a", "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots"))
	if want := []string{SlotName(p.member("b")), other, "somebodys_own"}; strings.Join(got, " ") != strings.Join(want, " ") {
		t.Errorf("slots %v, want %v", got, want)
	}
}

// TestTidy: the next life removes what a clone left that was killed, but never the only
// thing that is there.
func TestTidy(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a")
	a := p.all["a"]
	for _, dir := range []string{a.staging.newDir(), a.staging.oldDir()} {
		if err := os.MkdirAll(filepath.Join(dir, "base"), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	a.rebuilder.cleanUp()
	if !exists(a.staging.oldDir()) {
		t.Fatal("a former directory went although there is no other")
	}
	if _, err := a.Create(t.Context()); err != nil {
		t.Fatal(err)
	}
	a.rebuilder.cleanUp()
	if exists(a.staging.oldDir()) || exists(a.staging.newDir()) {
		t.Error("what a clone left is still there")
	}
	if !exists(filepath.Join(a.cfg.DataDir, "PG_VERSION")) {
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
	p := newPeers(t, "a", "b")
	p.begin("a", "b")
	b := p.all["b"]
	p.exec("b", "CHECKPOINT")
	first := p.query("a", "SELECT pg_walfile_name(pg_current_wal_lsn())")
	// More than the buffers hold: pages are written out, and need this WAL from then on.
	p.exec("a", "INSERT INTO public.t (v) SELECT md5(g::text) || md5((-g)::text) FROM generate_series(1, 500000) g")
	end := p.query("a", "SELECT pg_current_wal_lsn()::text")
	p.until(func() error {
		if p.query("b", "SELECT (pg_last_wal_replay_lsn() >= '"+end+"')::text") != "true" {
			return errNotYet
		}
		return nil
	})
	killTree(b)
	all, _ := filepath.Glob(filepath.Join(b.cfg.DataDir, "pg_wal", "0000*"))
	for _, seg := range all {
		lose := early
		if filepath.Base(seg) > first {
			lose = late
		}
		if err := lose(seg); err != nil {
			t.Fatal(err)
		}
	}
	p.until(func() error { // until its stream is known to be gone
		return p.all["a"].sessions.exec(t.Context(), "SELECT pg_drop_replication_slot($1)", SlotName(p.member("b")))
	})
	for range 2 {
		p.exec("a", "SELECT pg_switch_wal()")
		p.exec("a", "CHECKPOINT")
	}
	d, took := p.try("b", func(id uint64) cluster.Effect {
		return cluster.Follow{ID: id, Upstream: p.member("a"), Epoch: 2, Name: p.member("b")}
	})
	at := time.Now()
	p.until(func() error { // it may have been answered before that was found
		if v := b.monitor.pollOnSpare(t.Context()); !v.NeedsClone {
			return errNotYet
		}
		return nil
	})
	t.Logf("answered after %v (%v, %s), found %v later", ms(took), d.OK, d.Why, ms(time.Since(at)))
	p.clone("b", "a")
	p.follow("b", "a", 2)
}

// TestAstrayDoesNotStream: a standby whose WAL went on beyond the fork, by less than a
// segment, is admitted by Postgres, which counts its position as a confirmation. It is kept
// from streaming whether it runs or not, and its stream is ended should it come about.
func TestAstrayDoesNotStream(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b", "c")
	p.begin("a", "b", "c")
	write := func(v string, has cluster.NodeID) {
		t.Helper()
		p.exec("a", "INSERT INTO public.t (v) VALUES ('"+v+"')")
		end := p.query("a", "SELECT pg_current_wal_flush_lsn()::text")
		p.until(func() error {
			if p.query(has, "SELECT (pg_last_wal_replay_lsn() >= '"+end+"')::text") != "true" {
				return errNotYet
			}
			return nil
		})
	}
	write("everybody has this", "b") // the fork is to lie within a segment
	b, _ := p.recruit("b")
	write("c has this, b has not", "c")
	d, _ := p.do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 2, Fork: b.End} })
	chain := d.Postgres.History
	follow := func(name cluster.NodeID) cluster.Done {
		t.Helper()
		d, _ := p.try(name, func(id uint64) cluster.Effect {
			return cluster.Follow{ID: id, Upstream: p.member("b"), Epoch: 2, Name: p.member(name)}
		})
		return d
	}
	for _, name := range []cluster.NodeID{"c", "a"} { // c runs, and still receives from a
		if name == "a" {
			killTree(p.all["a"])
		}
		if err := p.all[name].SetChain(chain); err != nil {
			t.Fatal(err)
		}
		if d := follow(name); d.OK || !strings.Contains(d.Why, "rewound first") {
			t.Errorf("%s follows, beyond the fork at %X: %+v", name, b.End, d)
		}
		if err := p.streams(name, "b"); err == nil {
			t.Errorf("%s streams", name)
		}
	}
	// Should one come about all the same, it does not count for long.
	if err := os.Remove(filepath.Join(p.all["a"].cfg.RunDir, "forks")); err != nil {
		t.Fatal(err)
	}
	follow("a")
	for began := time.Now(); time.Since(began) < 2*time.Second; time.Sleep(5 * time.Millisecond) {
		for _, s := range p.all["b"].monitor.pollOnSpare(t.Context()).Senders {
			if s.Member == p.member("a") && s.Flush > b.End {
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
