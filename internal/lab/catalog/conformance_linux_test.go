package catalog

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/setuptest"
	sqlitesetup "github.com/holdfast-db/holdfast/internal/lab/setup/sqlite"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func kind(t *testing.T, name string) setup.Kind {
	t.Helper()
	k, err := Setup(name)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// TestConformance covers each implementation that runs at the local place.
func TestConformance(t *testing.T) {
	testenv.ToolsOnPath(t)
	for _, name := range []string{
		"sqlite-full", "sqlite-litestream", "sqlite-litestream-normal", "sqlite-litestream-follow", "holdfast-sqlite", "holdfast-sqlite-auto", "holdfast-sqlite-sync",
		"holdfast-sqlite-standby", "holdfast-sqlite-standby-normal",
		"pg-single", "pg-any1", "holdfast", "holdfast-fast", "patroni", "patroni-fast", "pgbackrest", "barman-cloud",
	} {
		t.Run(name, func(t *testing.T) {
			if name != "sqlite-full" {
				testenv.SkipUnlessLong(t)
			}
			setuptest.Run(t, kind(t, name))
		})
	}
	t.Run("sqlite-volume", func(t *testing.T) {
		testenv.SkipUnlessLong(t)
		setuptest.Run(t, sqlitesetup.OnVolume("sqlite-volume", "", place.Network))
	})
}

// TestPatroniQuorum starts itself again under scripts/peers, because Debian 12 has no Patroni 4.
func TestPatroniQuorum(t *testing.T) {
	testenv.SkipUnlessLong(t)
	const underPeers = "HOLDFAST_UNDER_PEERS"
	if os.Getenv(underPeers) != "" {
		setuptest.Run(t, kind(t, "patroni-quorum-fast"))
		return
	}
	if os.Geteuid() != 0 {
		t.Skip("the lab needs root")
	}
	cmd := exec.CommandContext(t.Context(), "../../../scripts/peers", os.Args[0], "-test.v", "-test.run", "^TestPatroniQuorum$")
	cmd.Env = append(os.Environ(), underPeers+"=1")
	if out, err := cmd.CombinedOutput(); err != nil || !bytes.Contains(out, []byte("--- PASS: TestPatroniQuorum ")) {
		t.Fatalf("%v\n%s", err, out)
	}
}

func TestSQLiteFullLosesNothingIn20PowerCuts(t *testing.T) {
	testenv.SkipUnlessLong(t)
	env := setuptest.Deploy(t, kind(t, "sqlite-full"))
	for cut := range 20 {
		if cut == 10 {
			if err := env.Hosts()[0].(place.DiskController).SetDisk(t.Context(), map[string]string{"crash": "random-sectors"}); err != nil {
				t.Fatal(err)
			}
		}
		if c := setuptest.Inject(t, env, "power-off"); c.Verdict != result.Held || c.Metrics["lost"] > 0 || c.Stopped() {
			t.Fatalf("cut %d: %s", cut+1, c.Why)
		}
	}
}

func TestSQLiteNormalIsCaughtLosing(t *testing.T) {
	c := setuptest.Inject(t, setuptest.Deploy(t, kind(t, "sqlite-normal")), "power-off")
	if c.Verdict != result.Held || c.Metrics["lost"] == 0 || c.Stopped() {
		t.Errorf("want a loss within the promise, got %s: %s", c.Verdict, c.Why)
	}
}

// corrupting overwrites the ledger's root page after each recovery.
type corrupting struct {
	setup.System
	setup.Cluster
	setup.Ledger
}

func (c corrupting) Recover(ctx context.Context) (setup.Recovery, error) {
	rec, err := c.Cluster.Recover(ctx)
	if err == nil {
		_, err = setup.Shell(ctx, c.Primary(), `dd if=/dev/zero of="$1" bs=4096 seek=1 count=1 conv=notrunc`, c.Endpoint().Targets[0])
	}
	return rec, err
}

func TestSQLiteCorruptionBreaksThePromise(t *testing.T) {
	testenv.SkipUnlessLong(t)
	env := setuptest.Deploy(t, kind(t, "sqlite-normal"))
	env.System = corrupting{env.System, env.System.(setup.Cluster), env.System.(setup.Ledger)}
	if c := setuptest.Inject(t, env, "power-off"); c.Verdict != result.Broken {
		t.Errorf("got %s: %s", c.Verdict, c.Why)
	}
}

// TestPatroniRequiresCertificates calls etcd and Patroni from the client host, without one.
func TestPatroniRequiresCertificates(t *testing.T) {
	testenv.SkipUnlessLong(t)
	env := setuptest.Deploy(t, kind(t, "patroni-fast"))
	for port, route := range map[string]string{"2379": "/version", "2380": "/version", "8008": "/cluster"} {
		for _, conf := range []*tls.Config{nil, {InsecureSkipVerify: true}} {
			api := setup.API{Host: env.Client, Addr: net.JoinHostPort(env.Hosts()[0].Addr(), port), TLS: conf}
			if err := api.Get(t.Context(), route); err == nil || errors.Is(err, syscall.ECONNREFUSED) {
				t.Errorf("port %s, TLS %v: %v", port, conf != nil, err)
			}
		}
	}
}
