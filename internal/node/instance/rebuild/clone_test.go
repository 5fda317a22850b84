package rebuild_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// TestCloneSparesOthers: a directory that a person moved aside beside the data stays,
// whatever he calls it.
func TestCloneSparesOthers(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	b := p.All["b"]
	var kept []string
	for _, suffix := range []string{".old", ".new", ".bak"} {
		f := filepath.Join(b.Cfg.DataDir+suffix, "PG_VERSION")
		if err := os.MkdirAll(filepath.Dir(f), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(f, []byte("15\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		kept = append(kept, f)
	}
	p.Clone("b", "a")
	for _, f := range kept {
		if !fileops.Exists(f) {
			t.Errorf("%s is gone", f)
		}
	}
	for _, dir := range []string{b.Staging.NewDir(), b.Cfg.DataDir + ".holdfast-old"} {
		if fileops.Exists(dir) {
			t.Errorf("%s is left", dir)
		}
	}
}

// TestCloneWithTablespaces: a clone has places of its own for tablespaces, the one after
// it too, and what the former one had is removed.
func TestCloneWithTablespaces(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a")
	a, b := p.All["a"], p.All["b"]
	place := filepath.Join(filepath.Dir(a.Cfg.DataDir), "more=space")
	if err := a.Env.MakeDir(place, 0o700); err != nil {
		t.Fatal(err)
	}
	p.Exec("a", "CREATE TABLESPACE more LOCATION '"+place+"'")
	p.Exec("a", "CREATE TABLE public.there (n int) TABLESPACE more")
	p.Exec("a", "INSERT INTO public.there SELECT generate_series(1, 1000)")
	for range 2 {
		p.Clone("b", "a")
		p.Follow("b", "a", 1)
		if n := p.Query("b", "SELECT count(*)::text FROM public.there"); n != "1000" {
			t.Errorf("the copy has %s rows", n)
		}
		if all, _ := filepath.Glob(b.TablespacePrefix() + "*"); len(all) != 1 {
			t.Errorf("places of tablespaces: %v", all)
		}
	}
}

// TestNeedsClone: an upstream that no longer has the WAL is noticed.
func TestNeedsClone(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	p.Do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id, Immediate: true} })
	slot := pgname.Slot(p.Member("b"))
	p.Until(func() error {
		if p.Query("a", "SELECT coalesce(bool_or(active), false)::text FROM pg_replication_slots") != "false" {
			return instancetest.ErrNotYet
		}
		return nil
	})
	p.Exec("a", "SELECT pg_drop_replication_slot('"+slot+"')")
	for range 3 {
		p.Exec("a", "INSERT INTO public.t (v) VALUES ('x')")
		p.Exec("a", "SELECT pg_switch_wal()")
		p.Exec("a", "CHECKPOINT")
	}
	p.Do("b", func(id uint64) cluster.Effect {
		return cluster.Follow{ID: id, Upstream: p.Member("a"), Epoch: 2, Name: p.Member("b")}
	})
	p.Until(func() error {
		if !p.All["b"].Upstream.LacksWAL() {
			return instancetest.ErrNotYet
		}
		return nil
	})
	p.Clone("b", "a")
	p.Follow("b", "a", 2)
	if d, _ := p.Recruit("b"); d.NeedsClone {
		t.Fatal("a new directory needs no clone")
	}
}

// TestCloneAnywhere: a standby makes the directories above its own as the first node does.
func TestCloneAnywhere(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	b := p.All["b"]
	b.Cfg.DataDir = filepath.Join(filepath.Dir(b.Cfg.DataDir), "not", "there", "yet")
	b.Env.DataDir = b.Cfg.DataDir
	p.Begin("a", "b")
	if !fileops.Exists(filepath.Join(b.Cfg.DataDir, "PG_VERSION")) {
		t.Error("it is elsewhere")
	}
}

// TestRecloneEnded: a clone that a stop ends leaves the old directory, and
// nothing that the next attempt minds.
func TestRecloneEnded(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	p.Exec("a", "INSERT INTO public.t (v) SELECT repeat('x', 7000) FROM generate_series(1, 6000)")
	b := p.All["b"]
	was := b.Incarnation()
	answer := make(chan cluster.Done, 1)
	b.Begin(cluster.Reclone{ID: 1 << 40, Upstream: p.Member("a"), Name: cluster.Member{Node: "b"}}, func(e cluster.Event) {
		if d, ok := e.(cluster.Done); ok {
			answer <- d
		}
	})
	p.Until(func() error {
		if !fileops.Exists(filepath.Join(b.Staging.NewDir(), "base")) {
			return instancetest.ErrNotYet
		}
		return nil
	})
	p.Do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id, Immediate: true} })
	if d := <-answer; d.OK {
		t.Fatal("it was not ended")
	}
	if b.Incarnation() != was || datadir.IncarnationIn(b.Cfg.DataDir) != was {
		t.Fatal("the old directory is gone")
	}
	p.Clone("b", "a")
	if b.Incarnation() == was || datadir.IncarnationIn(b.Cfg.DataDir) != b.Incarnation() {
		t.Fatalf("incarnation %d in the directory, %d in the state, %d before", datadir.IncarnationIn(b.Cfg.DataDir), b.Incarnation(), was)
	}
	p.Follow("b", "a", 2)
	for _, dir := range []string{b.Staging.NewDir(), b.Cfg.DataDir + ".holdfast-old"} {
		if fileops.Exists(dir) {
			t.Errorf("%s is left", dir)
		}
	}
	var n int
	if err := p.All["a"].Sessions.WithNew(t.Context(), func(c *pgx.Conn) error {
		return c.QueryRow(t.Context(), "SELECT count(*) FROM pg_replication_slots").Scan(&n)
	}); err != nil || n != 1 {
		t.Fatalf("%d slots at the primary, want the one in use: %v", n, err)
	}
}

// A source that fails the page check leaves the data directory alone. One that passes is not checked again.
func TestSourceIsCheckedFirst(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	b, checks, verdict := p.All["b"], 0, errors.New("a has damaged pages")
	was := b.Incarnation()
	agent := b.Rebuilder.Agent()
	agent.Copies = func() change.Copies { return change.Copies{PrimaryOpen: true, StandbyStreams: true} }
	agent.CheckSource = func(context.Context, cluster.NodeID) error { checks++; return verdict }
	reclone := func() error { return b.Rebuilder.Reclone(t.Context(), cluster.Reclone{Upstream: p.Member("a")}) }

	if err := reclone(); !errors.Is(err, verdict) || b.Incarnation() != was || !b.Data.HasUsableData() {
		t.Fatalf("with a damaged source: %v; want the same directory", err)
	}
	verdict = nil
	mend := program(p, "b", "pg_basebackup", "exit 1\n")
	if err := reclone(); err == nil {
		t.Fatal("the clone did not fail")
	}
	mend()
	if err := reclone(); err != nil || checks != 2 || b.Incarnation() == was {
		t.Errorf("after %d checks, want 2: %v", checks, err)
	}
}
