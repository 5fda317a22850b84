package instance

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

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

// TestMakingGoesOn: whatever ends an agent that is making its directory, the next life
// has either that directory or the one before, and needs nobody.
func TestMakingGoesOn(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.begin("a", "b")
	p.do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
	b := p.all["b"]
	made := b.Incarnation()
	state := func(name string) string { return filepath.Join(b.cfg.StateDir, name) }
	put := func(path string, n cluster.Incarnation) {
		if n == 0 {
			_ = os.Remove(path)
		} else if err := os.WriteFile(path, []byte(strconv.FormatUint(uint64(n), 10)+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for what, c := range map[string]struct {
		state, next, want cluster.Incarnation
	}{
		"first directory, in place":    {0, made, made},
		"another directory, in place":  {made ^ 1, made, made},
		"another directory, not yet":   {made, made ^ 1, made},
		"all said, the note remains":   {made, made, made},
		"an older note, another since": {made ^ 1, made ^ 2, made ^ 1}, // the core has it copied anew
	} {
		put(state("incarnation"), c.state)
		put(state(pendingIncarnationName), c.next)
		if err := p.again("b"); err != nil {
			t.Errorf("%s: %v", what, err)
			continue
		}
		if got := p.all["b"].Incarnation(); got != c.want {
			t.Errorf("%s: incarnation %d, want %d", what, got, c.want)
		}
	}
	// Where names cannot be exchanged, it may end between two renames.
	put(state("incarnation"), made^1)
	put(state(pendingIncarnationName), made)
	if err := os.Rename(b.cfg.DataDir, b.staging.newDir()); err != nil {
		t.Fatal(err)
	}
	if err := p.again("b"); err != nil || p.all["b"].Incarnation() != made || !exists(filepath.Join(b.cfg.DataDir, "PG_VERSION")) {
		t.Errorf("between two renames: %v, incarnation %d, want %d", err, p.all["b"].Incarnation(), made)
	}
	put(state("incarnation"), made)
	put(state(pendingIncarnationName), 0)
	if err := p.again("b"); err != nil {
		t.Fatal(err)
	}
	p.follow("b", "a", 1)
}

// TestOtherSystem: a directory of another cluster in the place of the agent's own is
// refused before anything in it is touched.
func TestOtherSystem(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.begin("a", "b")
	other := newPeers(t, "a")
	other.begin("a")
	other.do("a", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
	p.do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
	b := p.all["b"]
	if err := os.Rename(b.cfg.DataDir, b.cfg.DataDir+".mine"); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("cp", "-a", other.all["a"].cfg.DataDir, b.cfg.DataDir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	hba := filepath.Join(b.cfg.DataDir, "pg_hba.conf")
	if err := os.WriteFile(hba, []byte("# somebody's own\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	err := p.again("b")
	if err == nil || !strings.Contains(err.Error(), "belongs to another cluster") {
		t.Errorf("it is not refused as another cluster's: %v", err)
	}
	if got, _ := os.ReadFile(hba); string(got) != "# somebody's own\n" {
		t.Errorf("pg_hba.conf was touched: %s", got)
	}
}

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

// TestLogIsShortened: the server's log does not grow without bounds while it runs.
func TestLogIsShortened(t *testing.T) {
	p := newPeers(t, "a")
	p.begin("a")
	a := p.all["a"]
	was := maxLog
	maxLog = 1000
	t.Cleanup(func() { maxLog = was })
	for range 50 {
		_ = a.sessions.exec(t.Context(), "SELECT nothing_of_that_name()")
	}
	if err := a.serverLog.rotate(); err != nil {
		t.Fatal(err)
	}
	_ = a.sessions.exec(t.Context(), "SELECT nothing_of_that_name()")
	old, err := os.ReadFile(a.logPath() + ".1")
	if err != nil || strings.Count(string(old), "nothing_of_that_name") < 50 {
		t.Errorf("the older log: %v, %d bytes", err, len(old))
	}
	now, err := os.ReadFile(a.logPath())
	if err != nil || len(now) > len(old) || !strings.Contains(string(now), "nothing_of_that_name") || now[0] == 0 {
		t.Errorf("the log in use: %v, %d bytes", err, len(now))
	}
}
