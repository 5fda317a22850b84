package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// stoppedNode describes a node without data. Its hook appends each role to the file roles.
func stoppedNode(t *testing.T) (o Options, roles string) {
	t.Helper()
	var err error
	if o.BinDir, err = postgres.FindBinDir(os.Getenv("HOLDFAST_PG_BINDIR")); err != nil {
		t.Skip(err)
	}
	if os.Geteuid() == 0 {
		o.OSUser = "nobody"
	}
	dir := testenv.Memory(t)
	o.Config, err = config.ParseNode("node.yaml", fmt.Appendf(nil, `
cluster: orders
node: a
state: %[1]s/state
run: %[1]s/run
identity: %[1]s/etc
members: [{name: a, address: "127.0.0.1:%[2]d", postgres: "127.0.0.1:%[3]d"}]
postgres: {data: %[1]s/data}
hooks: {on_role_change: [/bin/sh, -c, "echo $HOLDFAST_ROLE >>%[1]s/roles"]}
`, dir, testenv.Port(t), testenv.Port(t)))
	if err = errors.Join(err, os.Chmod(dir, 0o755)); err != nil {
		t.Fatal(err)
	}
	return o, filepath.Join(dir, "roles")
}

func TestHookRunsWhenPostgresStopsForGood(t *testing.T) {
	o, roles := stoppedNode(t)
	expect := func(after string, err error, want string) {
		t.Helper()
		if got, _ := os.ReadFile(roles); string(got) != want {
			t.Errorf("roles after %s (%v): %q, want %q", after, err, got, want)
		}
	}
	expect("a removal", stopRemoved(t.Context(), o, errRemoved), "offline\n")
	expect("a later start", stopRemoved(t.Context(), o, errRemovedEarlier), "offline\n")
	expect("node stop", StopPostgres(t.Context(), o, time.Second), "offline\noffline\n")
}

func TestRecoveryWithoutRaftLogKeepsSettings(t *testing.T) {
	o, _ := stoppedNode(t)
	p, err := newProcess(o)
	if err != nil {
		t.Fatal(err)
	}
	a := &recoverer{process: p, store: &stateStore{}}
	if a.inst, err = instance.New(a.instanceConfig()); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = a.inst.Close() }()
	a.inst.SetClusterSettings(cluster.Settings{Revision: 3, HBA: []string{"host all all 10.0.0.0/8 reject"}})
	if r := a.lastKnownState(); len(r.Settings.HBA) != 1 {
		t.Errorf("settings %+v", r.Settings)
	}
}
