package instance_test

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
)

func (p *testNode) openDoor(t testing.TB) {
	t.Helper()
	p.begin(cluster.AllowClients{})
	p.looks(t, "an open door", func(v cluster.Postgres) bool { return v.AcceptsClients })
	eventually(t, "a client gets in", func() bool {
		c, err := p.client(t.Context())
		if err == nil {
			_ = c.Close(t.Context())
		}
		return err == nil
	})
}

func TestDoor(t *testing.T) {
	t.Parallel()
	_, p := startedPrimary(t)
	p.setSSN(t, cluster.SSN{})
	if _, err := p.client(t.Context()); err == nil {
		t.Fatal("a client got in before the door was opened")
	}
	p.openDoor(t)
	var sessions []*pgx.Conn
	for range 5 {
		c, err := p.client(t.Context())
		must(t, err)
		sessions = append(sessions, c)
	}
	agent := p.agent(t)
	p.begin(cluster.AllowClients{}) // before the closing: it must not undo it
	p.begin(cluster.RejectClients{})
	began := time.Now()
	for _, c := range sessions {
		eventually(t, "the end of a session", func() bool { return c.Ping(t.Context()) != nil })
	}
	t.Logf("sessions were ended within %v", time.Since(began).Round(time.Millisecond))
	p.looks(t, "a closed door", func(v cluster.Postgres) bool { return !v.AcceptsClients })
	for range 20 {
		if _, err := p.client(t.Context()); err == nil {
			t.Fatal("a client got in through the closed door")
		}
	}
	must(t, agent.Ping(t.Context()))
	p.openDoor(t)
}

// TestDoorExhausted: with every connection in use, the agent sees, probes and
// closes the door.
func TestDoorExhausted(t *testing.T) {
	t.Parallel()
	_, p := startedPrimary(t, func(c *instance.Config) {
		c.Settings["max_connections"] = "32"
		c.HBA = append(c.HBA, "local all all trust")
	})
	p.setSSN(t, cluster.SSN{})
	p.exec(t, "CREATE ROLE app LOGIN")
	p.openDoor(t)
	var all []*pgx.Conn
	for {
		c, err := pgx.Connect(t.Context(), fmt.Sprintf("host=%s port=%d user=app dbname=postgres", p.cfg.RunDir, p.cfg.Port))
		if err != nil {
			break
		}
		all = append(all, c)
		defer func() { _ = c.Close(context.Background()) }()
	}
	if len(all) < 10 {
		t.Fatalf("%d sessions only", len(all))
	}
	p.mu.Lock()
	p.probes = nil
	p.mu.Unlock()
	eventually(t, "two probes in a row that do not fail for want of a connection", func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		n := len(p.probes)
		return n >= 2 && p.probes[n-1] && p.probes[n-2]
	})
	p.setSSN(t, any1(memberB)) // a fresh connection is to be had
	p.begin(cluster.RejectClients{})
	for _, c := range all {
		eventually(t, "the end of a session", func() bool { return c.Ping(t.Context()) != nil })
	}
}

// TestLowered: roles and databases whose commits may be lost are told.
func TestLowered(t *testing.T) {
	t.Cleanup(instance.SetLoweredEvery(100 * time.Millisecond))
	_, p := startedPrimary(t)
	p.setSSN(t, cluster.SSN{})
	for _, sql := range []string{"CREATE ROLE app", "CREATE ROLE fine", "ALTER ROLE app SET synchronous_commit = off", "ALTER ROLE fine SET synchronous_commit = remote_apply",
		"ALTER DATABASE postgres SET synchronous_commit = 'local'", "ALTER ROLE app IN DATABASE template1 SET synchronous_commit = remote_write", "ALTER ROLE app SET work_mem = '8MB'",
		"CREATE SUBSCRIPTION fed CONNECTION 'host=/nowhere' PUBLICATION all_of_it WITH (connect = false, synchronous_commit = local)", "ALTER SUBSCRIPTION fed ENABLE",
		`CREATE SUBSCRIPTION "by default" CONNECTION 'host=/nowhere' PUBLICATION all_of_it WITH (connect = false)`, `ALTER SUBSCRIPTION "by default" ENABLE`,
		"CREATE SUBSCRIPTION idle CONNECTION 'host=/nowhere' PUBLICATION all_of_it WITH (connect = false)"} {
		p.exec(t, sql)
	}
	want := []string{"database postgres: local", "role app in database template1: remote_write", "role app: off", "subscription fed in database postgres: local"}
	eventually(t, "the lowered ones", func() bool { return slices.Equal(p.Lowered(), want) })
	eventually(t, "the subscriptions with PostgreSQL's default to wait for standbys", func() bool {
		var secured int
		return p.ask(t, "SELECT count(*) FROM pg_subscription WHERE subsynccommit = 'on'", &secured) == nil && secured == 2
	})
	p.exec(t, "ALTER ROLE ALL RESET synchronous_commit")
	p.exec(t, "ALTER ROLE app RESET ALL")
	p.exec(t, "ALTER SUBSCRIPTION fed SET (synchronous_commit = on)")
	eventually(t, "two less", func() bool { return slices.Equal(p.Lowered(), []string{want[0], want[1]}) })
}

// TestReaderSettings: a reader has his own limits, or Postgres's; nobody else has.
func TestReaderSettings(t *testing.T) {
	t.Parallel()
	for _, reader := range []bool{true, false} {
		_, p := startedPrimary(t, func(c *instance.Config) { c.Reader = reader; c.Settings["max_standby_archive_delay"] = "7s" })
		var streaming, archive string
		must(t, p.ask(t, "SELECT current_setting('max_standby_streaming_delay'), current_setting('max_standby_archive_delay')", &streaming, &archive))
		want := [2]string{"30s", "200ms"}
		if reader {
			want = [2]string{"30s", "7s"}
		}
		if have := [2]string{streaming, archive}; have != want {
			t.Errorf("reader %v: %v, want %v", reader, have, want)
		}
	}
}

// TestRules: what CheckHBA takes the server takes, and what it says that the server
// does not take that does not.
func TestRules(t *testing.T) {
	t.Parallel()
	_, p := startedPrimary(t)
	c := p.agent(t)
	var version int
	must(t, c.QueryRow(t.Context(), "SELECT current_setting('server_version_num')::int").Scan(&version))
	for n, rule := range append(instancetest.GoodRules, instancetest.BadRules...) {
		must(t, os.WriteFile(p.cfg.RunDir+"/pg_hba.conf", []byte(rule+"\n"), 0o644))
		var why string
		must(t, c.QueryRow(t.Context(), "SELECT coalesce(string_agg(error, '; '), '') FROM pg_hba_file_rules").Scan(&why))
		dropped := version >= 190000 && strings.Contains(rule, " radius ") // only a trial with the server can tell
		if good := n < len(instancetest.GoodRules) && !dropped; (why == "") != good {
			t.Errorf("%q: the server says %q", rule, why)
		}
	}
}

// TestBadRule: while the server does not take the rules of an open door, the door
// is not open.
func TestBadRule(t *testing.T) {
	t.Parallel()
	_, p := startedPrimary(t, func(c *instance.Config) { c.HBA = append(c.HBA, "host all all 10.0.0.0/33 scram-sha-256") })
	p.setSSN(t, cluster.SSN{})
	p.begin(cluster.AllowClients{})
	p.looks(t, "the error", func(v cluster.Postgres) bool { return v.ReloadRejected })
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, v := range p.seen {
		if v.AcceptsClients {
			t.Fatal("the door counts as open, and nobody gets in")
		}
	}
}

// TestRoles: our roles are let in nowhere but where they belong, whatever the
// user's rules say, and a credential admits to one node.
func TestRoles(t *testing.T) {
	t.Parallel()
	n, p := startedPrimary(t, func(c *instance.Config) {
		c.HBA = []string{"local all all trust", "host all all 0.0.0.0/0 trust" /* which CheckHBA refuses */}
	})
	p.openDoor(t)
	for _, role := range []string{"holdfast", "holdfast_replication", "holdfast_rewind"} {
		dsn := fmt.Sprintf("host=127.0.0.1 port=%d user=%s dbname=postgres sslmode=require", p.cfg.Port, role)
		if c, err := pgx.Connect(t.Context(), dsn); err == nil {
			_ = c.Close(t.Context())
			t.Errorf("%s got in over the network without a certificate", role)
		}
	}
	if c, err := pgx.Connect(t.Context(), p.dsn()+" replication=true"); err == nil {
		_ = c.Close(t.Context())
		t.Error("a superuser was let in for replication")
	}
	q := n.node("b")
	mine, err := p.Issue("b")
	must(t, err)
	other, err := q.Issue("b")
	must(t, err)
	replication := func(c certs.Credential, name, user string) error {
		conn, err := pgx.Connect(t.Context(), fmt.Sprintf("host=127.0.0.1 port=%d user=%s dbname=postgres replication=true ", p.cfg.Port, user)+n.credentialFiles(name, c))
		if err == nil {
			_ = conn.Close(t.Context())
		}
		return err
	}
	if err := replication(mine, "mine", "holdfast_replication"); err != nil {
		t.Errorf("the credential that this node issued: %v", err)
	}
	if err := replication(mine, "mine", "postgres"); err == nil {
		t.Error("it admits another role")
	}
	crossed := certs.Credential{CertPEM: other.CertPEM, KeyPEM: other.KeyPEM, RootPEM: mine.RootPEM}
	if err := replication(crossed, "crossed", "holdfast_replication"); err == nil {
		t.Error("the credential of another node admits here")
	}
	if err := replication(certs.Credential{CertPEM: mine.CertPEM, KeyPEM: mine.KeyPEM, RootPEM: other.RootPEM}, "server", "holdfast_replication"); err == nil {
		t.Error("another node's server passes for this one")
	}
	if _, err := os.Stat(p.cfg.DataDir + "/server.key"); err == nil {
		t.Error("a key lies in the data directory, where clones would get it")
	}
}

func TestSlotsAndSenders(t *testing.T) {
	t.Parallel()
	n, p := startedPrimary(t, func(c *instance.Config) { c.SlotCap = 1 << 30 })
	old := cluster.Member{Node: "b", Incarnation: 1<<52 | 1}
	for _, m := range []cluster.Member{old, memberB, memberC} {
		p.begin(cluster.EnsureSlot{Member: m})
	}
	has := func(v cluster.Postgres, m cluster.Member) bool {
		return slices.ContainsFunc(v.Slots, func(s cluster.Slot) bool { return s.Member == m && !s.Lost && !s.Logical })
	}
	v := p.looks(t, "the slots", func(v cluster.Postgres) bool { return has(v, memberB) && has(v, memberC) && !has(v, old) })
	if len(v.Slots) != 2 {
		t.Errorf("slots %v", v.Slots)
	}
	var limit string
	must(t, p.ask(t, "SHOW max_slot_wal_keep_size", &limit))
	if limit != "1GB" {
		t.Errorf("a slot may hold back %s", limit)
	}
	r := n.receive(p, memberB)
	p.streams(t, memberB)
	p.begin(cluster.EndSenders{Member: memberB})
	select {
	case <-r.done:
	case <-time.After(patience):
		t.Error("its walsender was not ended")
	}
	p.looks(t, "no stream", func(v cluster.Postgres) bool { return len(v.Senders) == 0 })
}
