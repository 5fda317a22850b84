package instance

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// TestCloneSparesOthers: a directory that a person moved aside beside the data stays,
// whatever he calls it.
func TestCloneSparesOthers(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.begin("a", "b")
	b := p.all["b"]
	var kept []string
	for _, suffix := range []string{".old", ".new", ".bak"} {
		f := filepath.Join(b.cfg.DataDir+suffix, "PG_VERSION")
		if err := os.MkdirAll(filepath.Dir(f), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(f, []byte("15\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		kept = append(kept, f)
	}
	p.clone("b", "a")
	for _, f := range kept {
		if !exists(f) {
			t.Errorf("%s is gone", f)
		}
	}
	for _, dir := range []string{b.staging.newDir(), b.staging.oldDir()} {
		if exists(dir) {
			t.Errorf("%s is left", dir)
		}
	}
}

// TestCloneWithTablespaces: a clone has places of its own for tablespaces, the one after
// it too, and what the former one had is removed.
func TestCloneWithTablespaces(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.begin("a")
	a, b := p.all["a"], p.all["b"]
	place := filepath.Join(filepath.Dir(a.cfg.DataDir), "more=space")
	if err := a.makeDir(place, 0o700); err != nil {
		t.Fatal(err)
	}
	p.exec("a", "CREATE TABLESPACE more LOCATION '"+place+"'")
	p.exec("a", "CREATE TABLE public.there (n int) TABLESPACE more")
	p.exec("a", "INSERT INTO public.there SELECT generate_series(1, 1000)")
	for range 2 {
		p.clone("b", "a")
		p.follow("b", "a", 1)
		if n := p.query("b", "SELECT count(*)::text FROM public.there"); n != "1000" {
			t.Errorf("the copy has %s rows", n)
		}
		if all, _ := filepath.Glob(b.cfg.DataDir + tablespaceSuffix + "*"); len(all) != 1 {
			t.Errorf("places of tablespaces: %v", all)
		}
	}
}

// TestNeedsClone: an upstream that no longer has the WAL is noticed.
func TestNeedsClone(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.begin("a", "b")
	p.do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id, Immediate: true} })
	slot := SlotName(p.member("b"))
	p.until(func() error {
		if p.query("a", "SELECT coalesce(bool_or(active), false)::text FROM pg_replication_slots") != "false" {
			return errNotYet
		}
		return nil
	})
	p.exec("a", "SELECT pg_drop_replication_slot('"+slot+"')")
	for range 3 {
		p.exec("a", "INSERT INTO public.t (v) VALUES ('x')")
		p.exec("a", "SELECT pg_switch_wal()")
		p.exec("a", "CHECKPOINT")
	}
	p.do("b", func(id uint64) cluster.Effect {
		return cluster.Follow{ID: id, Upstream: p.member("a"), Epoch: 2, Name: p.member("b")}
	})
	p.until(func() error {
		if !p.all["b"].upstream.lacksWAL() {
			return errNotYet
		}
		return nil
	})
	p.clone("b", "a")
	p.follow("b", "a", 2)
	if d, _ := p.recruit("b"); d.NeedsClone {
		t.Fatal("a new directory needs no clone")
	}
}

// TestCloneAnywhere: a standby makes the directories above its own as the first node does.
func TestCloneAnywhere(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	b := p.all["b"]
	b.cfg.DataDir = filepath.Join(filepath.Dir(b.cfg.DataDir), "not", "there", "yet")
	b.env.cfg.DataDir = b.cfg.DataDir
	p.begin("a", "b")
	if !exists(filepath.Join(b.cfg.DataDir, "PG_VERSION")) {
		t.Error("it is elsewhere")
	}
}

// TestRecloneEnded: a clone that a stop ends leaves the old directory, and
// nothing that the next attempt minds.
func TestRecloneEnded(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.begin("a", "b")
	p.exec("a", "INSERT INTO public.t (v) SELECT repeat('x', 7000) FROM generate_series(1, 6000)")
	b := p.all["b"]
	was := b.Incarnation()
	answer := make(chan cluster.Done, 1)
	b.Begin(cluster.Reclone{ID: 1 << 40, Upstream: p.member("a"), Name: cluster.Member{Node: "b"}}, func(e cluster.Event) {
		if d, ok := e.(cluster.Done); ok {
			answer <- d
		}
	})
	p.until(func() error {
		if !exists(filepath.Join(b.staging.newDir(), "base")) {
			return errNotYet
		}
		return nil
	})
	p.do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id, Immediate: true} })
	if d := <-answer; d.OK {
		t.Fatal("it was not ended")
	}
	if b.Incarnation() != was || directoryIncarnation(b.cfg.DataDir) != was {
		t.Fatal("the old directory is gone")
	}
	p.clone("b", "a")
	if b.Incarnation() == was || directoryIncarnation(b.cfg.DataDir) != b.Incarnation() {
		t.Fatalf("incarnation %d in the directory, %d in the state, %d before", directoryIncarnation(b.cfg.DataDir), b.Incarnation(), was)
	}
	p.follow("b", "a", 2)
	for _, dir := range []string{b.staging.newDir(), b.staging.oldDir()} {
		if exists(dir) {
			t.Errorf("%s is left", dir)
		}
	}
	var n int
	if err := p.all["a"].sessions.withNew(t.Context(), func(c *pgx.Conn) error {
		return c.QueryRow(t.Context(), "SELECT count(*) FROM pg_replication_slots").Scan(&n)
	}); err != nil || n != 1 {
		t.Fatalf("%d slots at the primary, want the one in use: %v", n, err)
	}
}
