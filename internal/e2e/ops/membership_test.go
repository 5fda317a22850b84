package ops

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// expectRefusal runs a command that must exit with code 4 and mention hint.
func expectRefusal(t *testing.T, n *clustertest.Node, hint string, args ...string) {
	t.Helper()
	if r := n.Run(args...); r.Code != 4 || !strings.Contains(r.Stdout+r.Stderr, hint) {
		t.Errorf("%v: want a refusal with %q, got %s", args, hint, r)
	}
}

// expectAgentRefusal waits until the agent exits with code 4 and checks its reason.
func expectAgentRefusal(t *testing.T, n *clustertest.Node, reason string) {
	t.Helper()
	code := n.AwaitExit()
	if log, _ := os.ReadFile(n.LogFile()); code != 4 || !strings.Contains(string(log), reason) {
		t.Errorf("agent %s exited with code %d, want 4 and %q in its log", n.Name, code, reason)
	}
}

func wipeHost(t *testing.T, n *clustertest.Node) {
	t.Helper()
	n.Kill()
	if err := errors.Join(os.RemoveAll(n.StateDir()), os.RemoveAll(n.DataDir())); err != nil {
		t.Fatal(err)
	}
}

func awaitNoSlotOf(c *clustertest.Cluster, name string, on ...*clustertest.Node) {
	for _, n := range on {
		c.Eventually("the slot of "+name+" to be dropped on "+n.Name, func() error {
			slots, err := n.Query("postgres", "SELECT slot_name FROM pg_replication_slots WHERE starts_with(slot_name, '"+name+"_')")
			if len(slots) > 0 {
				return fmt.Errorf("found %v", slots)
			}
			return err
		})
	}
}

func TestMoveToAnotherHost(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}})
	a, b := c.Node("a"), c.AddNode("b")
	load := c.StartLoad()
	expectRefusal(t, a, "last member", "cluster", "leave", "a", "--yes")
	expectRefusal(t, a, "would block commits", "cluster", "set", "--mode", "required")
	expectRefusal(t, a, "needs no recovery", "cluster", "recover", "--yes")

	c.StartJoin("b")
	c.AwaitMembers("a", "b")
	expectRefusal(t, a, "one host only", "cluster", "leave", "a")
	t.Log(a.MustRun("cluster", "leave", "a", "--yes"))
	expectAgentRefusal(t, a, "was removed")
	b.MustRun("cluster", "leave", "a")
	awaitNoSlotOf(c, "a", b)

	b.StopAgent()
	if dsn := b.MustRun("dsn", "--for", "libpq"); strings.Contains(dsn, a.Host) || !strings.Contains(dsn, b.Host) {
		t.Errorf("without an agent the DSN is %s", dsn)
	}
	b.Start()
	c.AwaitMembers("b")
	load.Verify()
}

// certificateProbes returns two functions that use the certificates that n has now
// with the primary's agent and its Postgres.
func certificateProbes(t *testing.T, c *clustertest.Cluster, n *clustertest.Node) map[string]func() error {
	t.Helper()
	id, err := pki.LoadIdentity(n.EtcDir())
	conf, confErr := id.TLS()
	replication, parseErr := replicationConfig(n.Exec("postgres", "SHOW primary_conninfo"))
	if err := errors.Join(err, confErr, parseErr); err != nil {
		t.Fatal(err)
	}
	agent := net.JoinHostPort(c.Primary().Host, strconv.Itoa(c.AgentPort))
	client := http.Client{Transport: &http.Transport{DialTLSContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", agent)
		if err == nil {
			_, err = conn.Write([]byte{'h'}) // selects the request protocol
		}
		return tls.Client(conn, conf), err
	}}}
	t.Cleanup(client.CloseIdleConnections)
	return map[string]func() error{
		"agent": func() error {
			req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "https://"+agent+"/status", nil)
			resp, err := client.Do(req)
			if err != nil {
				return err
			}
			if err := resp.Body.Close(); resp.StatusCode == http.StatusOK {
				return err
			}
			return errors.New(resp.Status)
		},
		"replication": func() error {
			conn, err := pgconn.ConnectConfig(t.Context(), replication)
			if err != nil {
				return err
			}
			return conn.Close(t.Context())
		},
	}
}

// replicationConfig connects like a primary_conninfo, with a copy of its client certificate.
func replicationConfig(conninfo string) (*pgconn.Config, error) {
	v := map[string]string{}
	for field := range strings.FieldsSeq(conninfo) {
		key, value, _ := strings.Cut(field, "=")
		v[key] = strings.Trim(value, "'")
	}
	config, err := pgconn.ParseConfig(fmt.Sprintf("host=%s port=%s user=%s replication=true sslmode=require", v["host"], v["port"], v["user"]))
	if err != nil {
		return nil, err
	}
	cert, err := tls.LoadX509KeyPair(v["sslcert"], v["sslkey"])
	config.TLSConfig.Certificates = []tls.Certificate{cert}
	return config, err
}

func TestRemoveDeadMemberAndReuseItsName(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{})
	load := c.StartLoad()
	primary, dead, other := c.Primary(), c.Standbys()[0], c.Standbys()[1]
	probes := certificateProbes(t, c, dead)
	expectValid := func(when string, want bool) {
		for kind, probe := range probes {
			if err := probe(); (err == nil) != want {
				t.Errorf("%s certificate %s: %v", kind, when, err)
			}
		}
	}
	expectValid("of a member", true)

	dead.Kill()
	expectRefusal(t, primary, "no Raft majority", "cluster", "leave", other.Name, "--yes")
	other.MustRun("cluster", "leave", dead.Name, "--yes")
	awaitNoSlotOf(c, dead.Name, primary, other)
	expectValid("after the removal", false)
	dead.Start()
	expectAgentRefusal(t, dead, "was removed")

	wipeHost(t, dead)
	expectRefusal(t, dead, "--replace", "cluster", "join", c.InitDir, "--node", dead.Name+"="+dead.Host)
	c.StartJoin(dead.Name, "--replace")
	c.AwaitMembers("a", "b", "c")
	expectValid("after its name was reused", false)

	// A member that was down during a join learns of it afterwards.
	other.Kill()
	c.AddNode("w")
	c.AddNode("r")
	c.StartJoin("w,witness")
	c.StartJoin("r,reader")
	c.Await("five members", func(s api.Status) bool { return len(s.Members) == 5 })
	other.Start()
	if s := c.AwaitMembers("a", "b", "c", "w", "r"); len(s.S) != 2 {
		t.Errorf("synchronous standbys: %v", s.S)
	}
	c.Await("the read replica", func(s api.Status) bool {
		return slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Role == api.RoleReader && m.Follows != "" })
	})
	for _, name := range []string{"w", "r"} {
		other.MustRun("cluster", "leave", name)
	}
	c.Primary().Kill()
	load.Verify()
}

func TestRestartsWithOutdatedConfiguration(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}})
	a, b := c.Node("a"), c.AddNode("b")
	c.AddNode("c")
	load := c.StartLoad()
	c.StartJoin("b")
	c.StartJoin("c")
	before := c.AwaitMembers("a", "b", "c")

	b.MustRun("cluster", "stop")
	t.Log(b.MustRun("cluster", "stop"), b.MustRun("status"))
	for _, n := range c.Nodes {
		if _, err := os.Stat(filepath.Join(n.DataDir(), "postmaster.pid")); err == nil {
			t.Errorf("Postgres on %s did not shut down", n.Name)
		}
		n.Kill()
	}
	for _, n := range c.Nodes {
		n.Start()
	}
	c.Await("a stopped cluster", func(s api.Status) bool { return s.Stopped() })
	a.MustRun("cluster", "start")
	a.MustRun("cluster", "start")
	if s := c.AwaitMembers("a", "b", "c"); s.Primary != before.Primary {
		t.Errorf("the primary changed from %s to %s", before.Primary, s.Primary)
	}

	// The node.yaml of a lists only a, and yet it must not bootstrap a second cluster.
	wipeHost(t, a)
	load.AwaitWrites()
	a.Start()
	c.AwaitMembers("a", "b", "c")

	// A member's own entry in its node.yaml still counts.
	a.Kill()
	moved := a.Host + "00"
	a.EditConfig(strings.NewReplacer(a.Host+":", moved+":").Replace)
	load.Verify()
	a.Host = moved
	a.Start()
	c.AwaitMembers("a", "b", "c")
	if !strings.Contains(b.MustRun("dsn"), moved) {
		t.Errorf("the DSN lacks the new address %s", moved)
	}
}

func TestRecoverFromOneSurvivor(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{})
	c.AddNode("d")
	c.AddNode("w")
	survivor, lost := c.Standbys()[0], []*clustertest.Node{c.Standbys()[1], c.Primary()}
	survivor.MustRun("cluster", "set", "--k", "2", "--mode", "required") // so that the survivor has every commit
	load := c.StartLoad()
	for _, n := range lost {
		n.Kill()
	}
	expectRefusal(t, survivor, "cluster recover", "cluster", "leave", lost[0].Name)
	expectRefusal(t, survivor, "will be lost", "cluster", "recover")
	t.Log(survivor.MustRun("cluster", "recover", "--yes"))
	survivor.MustRun("cluster", "recover")
	if s, err := survivor.Status(); err != nil || s.Open {
		t.Errorf("mode required must not accept writes without a standby: open %v, %v", s.Open, err)
	}
	survivor.MustRun("cluster", "set", "--k", "1", "--mode", "preferred")
	load.AwaitWrites()

	for _, n := range lost { // together they are a majority of the old cluster
		n.Start()
	}
	for _, n := range lost {
		expectAgentRefusal(t, n, "was removed")
	}
	c.StartJoin("d")
	c.StartJoin("w,witness")
	c.AwaitMembers(survivor.Name, "d", "w")

	// Once more, from a primary that has crashed too.
	survivor = c.Primary()
	for _, n := range c.Nodes {
		n.Kill()
	}
	survivor.Start()
	c.Eventually("the agent", func() error { _, err := survivor.Status(); return err })
	if out := survivor.MustRun("cluster", "recover", "--yes"); !strings.Contains(out, "It was the primary") {
		t.Errorf("recover printed %s", out)
	}
	load.Verify()
}
