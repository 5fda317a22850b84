package staging_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// TestMakingGoesOn: whatever ends an agent that is making its directory, the next life
// has either that directory or the one before, and needs nobody.
func TestMakingGoesOn(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	p.Do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
	b := p.All["b"]
	made := b.Incarnation()
	state := func(name string) string { return filepath.Join(b.Cfg.StateDir, name) }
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
		put(state(datadir.PendingIncarnationName), c.next)
		if err := p.Again("b"); err != nil {
			t.Errorf("%s: %v", what, err)
			continue
		}
		if got := p.All["b"].Incarnation(); got != c.want {
			t.Errorf("%s: incarnation %d, want %d", what, got, c.want)
		}
	}
	// Where names cannot be exchanged, it may end between two renames.
	put(state("incarnation"), made^1)
	put(state(datadir.PendingIncarnationName), made)
	if err := os.Rename(b.Cfg.DataDir, b.Staging.NewDir()); err != nil {
		t.Fatal(err)
	}
	if err := p.Again("b"); err != nil || p.All["b"].Incarnation() != made || !fileops.Exists(filepath.Join(b.Cfg.DataDir, "PG_VERSION")) {
		t.Errorf("between two renames: %v, incarnation %d, want %d", err, p.All["b"].Incarnation(), made)
	}
	put(state("incarnation"), made)
	put(state(datadir.PendingIncarnationName), 0)
	if err := p.Again("b"); err != nil {
		t.Fatal(err)
	}
	p.Follow("b", "a", 1)
}

// TestOtherSystem: a directory of another cluster in the place of the agent's own is
// refused before anything in it is touched.
func TestOtherSystem(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	other := instancetest.NewPeers(t, "a")
	if _, err := other.All["a"].Create(t.Context()); err != nil {
		t.Fatal(err)
	}
	other.Begin("a")
	other.Do("a", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
	p.Do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
	b := p.All["b"]
	if err := os.Rename(b.Cfg.DataDir, b.Cfg.DataDir+".mine"); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("cp", "-a", other.All["a"].Cfg.DataDir, b.Cfg.DataDir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	hba := filepath.Join(b.Cfg.DataDir, "pg_hba.conf")
	if err := os.WriteFile(hba, []byte("# somebody's own\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	err := p.Again("b")
	if err == nil || !strings.Contains(err.Error(), "belongs to another cluster") {
		t.Errorf("it is not refused as another cluster's: %v", err)
	}
	if got, _ := os.ReadFile(hba); string(got) != "# somebody's own\n" {
		t.Errorf("pg_hba.conf was touched: %s", got)
	}
}
