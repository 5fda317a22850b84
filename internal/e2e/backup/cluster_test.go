// Package backup tests archiving, backups and restores on real clusters.
package backup

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/archive/branch"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/ledger"
)

// fixture is a test cluster with helpers for its archive.
type fixture struct {
	*clustertest.Cluster
	t *testing.T
}

func newCluster(t *testing.T, o clustertest.Options) fixture {
	if err := os.Setenv("AWS_EC2_METADATA_DISABLED", "true"); err != nil { // t.Setenv would rule out parallel tests
		t.Fatal(err)
	}
	return fixture{clustertest.New(t, o), t}
}

func (c fixture) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// add puts lines into a top-level section of every node.yaml.
func (c fixture) add(section string, lines ...string) {
	header := "\n" + section + ":\n"
	for _, n := range c.Nodes {
		n.EditConfig(func(text string) string {
			if !strings.Contains(text, header) {
				text += header
			}
			return strings.Replace(text, header, header+"  "+strings.Join(lines, "\n  ")+"\n", 1)
		})
	}
}

func (c fixture) capSlots(size string) {
	for _, n := range c.Nodes {
		n.EditConfig(strings.NewReplacer("slot_cap: auto", "slot_cap: "+size).Replace)
	}
}

func (c fixture) reload() {
	for _, n := range c.Nodes {
		n.MustRun("config", "reload")
	}
}

func (c fixture) awaitBackupAfter(id string) api.Status {
	c.t.Helper()
	return c.Await("a new backup", func(s api.Status) bool { return s.Archive.LastBackupID > id })
}

// awaitArchived waits until the archive has every commit so far.
func (c fixture) awaitArchived() {
	c.t.Helper()
	lsn, err := wal.ParseLSN(c.Primary().Exec("postgres", "SELECT pg_logical_emit_message(true, 'test', '')"))
	c.must(err)
	c.Await("WAL in the archive", func(s api.Status) bool { return s.Archive.StoredLSN >= lsn })
}

func (c fixture) awaitAlarm(kind alarm.Kind, active bool) {
	c.t.Helper()
	c.Await(fmt.Sprintf("alarm %s to be %t", kind, active), func(s api.Status) bool {
		return s.Open && slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Alarms[kind] != "" }) == active
	})
}

// fillSegments completes n WAL segments.
func (c fixture) fillSegments(n int) {
	c.Primary().Exec("postgres", slices.Repeat([]string{"SELECT pg_logical_emit_message(true, 'test', '')", "SELECT pg_switch_wal()"}, n)...)
}

// recycleWAL removes the WAL that only members' slots hold.
func (c fixture) recycleWAL() {
	primary := c.Primary()
	lsn := primary.Exec("postgres", "CHECKPOINT", "SELECT pg_current_wal_flush_lsn()")
	for _, n := range c.Standbys() {
		c.awaitTrue(n, "SELECT pg_last_wal_replay_lsn() >= '"+lsn+"'")
		n.Exec("postgres", "SELECT pg_replication_slot_advance(slot_name, '"+lsn+"') FROM pg_replication_slots WHERE slot_name !~ '^holdfast' AND restart_lsn < '"+lsn+"'", "CHECKPOINT")
	}
}

func (c fixture) awaitTrue(n *clustertest.Node, query string) {
	c.t.Helper()
	c.Eventually(query+" on "+n.Name, func() error {
		rows, err := n.Query("postgres", query)
		if err == nil && !slices.Equal(rows, []string{"t"}) {
			err = fmt.Errorf("the result is %v", rows)
		}
		return err
	})
}

// failOver kills the primary's host and brings it back as a standby.
func (c fixture) failOver() (old *clustertest.Node) {
	c.t.Helper()
	old = c.Node(c.AwaitHealthy().Primary)
	old.Kill()
	c.Primary()
	old.Start()
	c.AwaitHealthy()
	return old
}

// checkRestore checks that a branch has the acknowledged writes.
func (c fixture) checkRestore(acks ledger.Acks, flags ...string) {
	c.t.Helper()
	n := c.Primary()
	dir := "--dir=" + filepath.Join(n.Dir(), "branches")
	var b branch.Branch
	c.must(json.Unmarshal([]byte(n.MustRun(append([]string{"branch", "create", "check", "--json", dir}, flags...)...)), &b))
	defer n.MustRun("branch", "drop", "check", dir)
	c.checkLedger(b.DSN, acks)
}

func (c fixture) checkLedger(dsn string, acks ledger.Acks) {
	c.t.Helper()
	cfg, err := pgx.ParseConfig(dsn)
	c.must(err)
	cfg.Database = clustertest.AppUser
	conn, err := pgx.ConnectConfig(c.t.Context(), cfg)
	c.must(err)
	defer func() { _ = conn.Close(context.Background()) }()
	var ids []string
	c.must(conn.QueryRow(c.t.Context(), "SELECT array_agg(id::text) FROM public.ledger").Scan(&ids))
	acks.Require(c.t, ids)
}

func (c fixture) wantText(text string, parts ...string) {
	c.t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			c.t.Errorf("%q is missing from:\n%s", part, text)
		}
	}
}

func (c fixture) log(n *clustertest.Node) string {
	text, err := os.ReadFile(n.LogFile())
	c.must(err)
	return string(text)
}
