package dba

import (
	"errors"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestStandbyReads(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := startScenario(t, clustertest.Options{})
	p, standbys := s.Primary(), s.Standbys()
	p.Exec("app", "CREATE TABLE hot AS SELECT generate_series(1, 100) n")
	s.awaitReplay()
	s.awaitTrue(p, "SELECT count(xmin) = 2 FROM pg_replication_slots")

	var readers sync.WaitGroup
	for _, query := range []string{"SELECT count(*), pg_sleep(2) FROM hot", "SELECT n, pg_sleep(2) FROM hot LIMIT 1"} { // the second pins a page
		readers.Go(func() {
			if _, err := standbys[0].Query("app", query, query); err != nil {
				t.Error(err)
			}
		})
	}
	for range 30 {
		p.Exec("app", "UPDATE hot SET n = n + 1", "VACUUM hot", "SELECT pg_sleep(0.1)")
	}
	readers.Wait()

	// The agent ends such a session with 57P01. Postgres would wait for 30 s and send 40001.
	blockReplay := func() {
		s.awaitReplay()
		for _, n := range standbys {
			readers.Go(func() {
				_, err := n.Query("app", "SELECT count(*), pg_sleep(60) FROM hot")
				var pg interface{ SQLState() string }
				if !errors.As(err, &pg) || pg.SQLState() != "57P01" {
					t.Errorf("the query that blocks replay ended with %v", err)
				}
			})
			s.awaitTrue(n, "SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
		}
		p.Exec("app", "TRUNCATE hot")
	}
	blockReplay()
	p.Exec("app", "SELECT count(pg_logical_emit_message(true, 'backlog', repeat('x', 1 << 20))) FROM generate_series(1, 64)")
	readers.Wait()
	blockReplay()
	s.failOverAndRewind()
	readers.Wait()
}

// VACUUM locks a table to shorten it, and replay of that lock waits for the report.
func TestReportOnAStandbyOutlastsVacuum(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := startScenario(t, clustertest.Options{})
	p, n := s.Primary(), s.Standbys()[0]
	p.Exec("app", "CREATE TABLE hot WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 100000) n", "DELETE FROM hot WHERE n > 100")
	xid := p.Exec("app", "SELECT txid_current()")
	s.awaitTrue(p, "SELECT count(xmin) = 2 AND min(xmin::text::bigint) >= "+xid+" FROM pg_replication_slots")
	s.awaitReplay()
	done := make(chan error, 1)
	go func() {
		_, err := n.Query("app", "SELECT count(*), pg_sleep(27) FROM hot")
		done <- err
	}()
	s.awaitTrue(n, "SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
	p.Exec("app", "VACUUM hot", "SELECT count(pg_logical_emit_message(true, 'backlog', repeat('x', 1 << 20))) FROM generate_series(1, 20)")
	s.awaitTrue(n, "SELECT count(*) = 1 FROM pg_stat_activity WHERE backend_type = 'startup' AND wait_event_type = 'Lock'")
	s.Await("an estimate for the WAL that waits", func(st api.Status) bool {
		return st.ExpectedFailover != nil && st.ExpectedFailover.ReplaySeconds >= 10
	})
	for {
		select {
		case err := <-done:
			if err != nil {
				t.Fatalf("the report ended with %v", err)
			}
			s.awaitReplay()
			return
		case <-time.After(time.Second):
		}
		if st, err := p.Status(); err != nil || !st.FailoverReady {
			t.Fatalf("during the report, a failover is not ready: %s %v", st.FailoverReason, err)
		}
	}
}

func TestSlotsDoNotBlockVacuum(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := startScenario(t, clustertest.Options{})
	old, next := s.Primary(), s.Standbys()[0]
	awaitHorizon := func() {
		t.Helper()
		xid := next.Exec("app", "SELECT txid_current()")
		s.awaitTrue(next, "SELECT min(xmin::text::bigint) > "+xid+" FROM pg_replication_slots")
	}
	s.awaitTrue(old, "SELECT count(xmin) = 2 FROM pg_replication_slots")
	s.switchTo(next)
	s.awaitTrue(old, "SELECT count(xmin) = 0 AND count(restart_lsn) = 2 FROM pg_replication_slots")
	awaitHorizon()

	old.Kill()
	const retained = "SELECT restart_lsn FROM pg_replication_slots WHERE NOT active"
	s.awaitTrue(next, "SELECT EXISTS ("+retained+")")
	before := next.Exec("app", retained)
	awaitHorizon()
	s.awaitTrue(next, "SELECT ("+retained+") = '"+before+"'")
}

func TestLogicalSlotLoss(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := startScenario(t, clustertest.Options{}, "wal_level: logical")
	old, next := s.Primary(), s.Standbys()[0]
	const create = "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')"
	const inventory = "SELECT coalesce(shobj_description('holdfast_replication'::regrole, 'pg_authid'), '')"
	old.Exec("app", create, "SELECT pg_create_logical_replication_slot('dropped', 'pgoutput')")
	s.awaitTrue(next, inventory+" ~ 'dropped'")
	old.Exec("app", "SELECT pg_drop_replication_slot('dropped')")
	s.awaitTrue(next, inventory+" !~ 'dropped'")

	s.AwaitHealthy()
	if out := next.Run("switchover", next.Name); out.Code != 4 || !strings.Contains(out.Stderr, "slots: cdc.") {
		t.Fatalf("a switchover without consent: %s", out)
	}
	next.MustRun("switchover", next.Name, "--yes")
	s.awaitAlarm(next, "slot-missing", ": cdc;")
	s.awaitAlarm(old, "slot-stale", ": cdc;")
	old.Exec("app", "SELECT pg_drop_replication_slot('cdc')")
	next.Exec("app", create)
	s.awaitAlarm(old, "slot-stale", "")
	s.awaitAlarm(next, "slot-missing", "")
	s.awaitReplay()
	s.failOverAndRewind()
	s.awaitAlarm(s.Primary(), "slot-missing", ": cdc;")
}

// TestFailoverSlots keeps a subscriber through a switchover, a failover and a dead standby.
func TestFailoverSlots(t *testing.T) {
	testenv.SkipUnlessLong(t)
	bin := testenv.PostgresMajor(t, 17) // the first that synchronizes slots
	s := startScenario(t, clustertest.Options{BinDir: bin}, "wal_level: logical")
	subscriber := clustertest.Start(t, clustertest.Options{Nodes: []string{"s"}, BinDir: bin}).Primary()
	s.Primary().Exec("app", "ALTER ROLE app REPLICATION", "CREATE PUBLICATION everything FOR ALL TABLES")
	dsn := s.Nodes[0].AppDSN() + " target_session_attrs=read-write host=" + s.Nodes[0].Host + "," + s.Nodes[1].Host + "," + s.Nodes[2].Host
	subscriber.Exec("app", "CREATE TABLE ledger (id bigint PRIMARY KEY)", "CREATE SUBSCRIPTION sub CONNECTION '"+dsn+"' PUBLICATION everything WITH (failover)")
	awaitSubscriber := func() {
		t.Helper()
		s.load.AwaitWrites()
		p := s.Primary()
		rows := "(SELECT count(*) FROM ledger WHERE id <= " + p.Exec("app", "SELECT max(id) FROM ledger") + ")"
		s.awaitTrue(subscriber, "SELECT "+rows+" = "+p.Exec("app", rows))
	}
	awaitSynced := func() {
		t.Helper()
		s.AwaitHealthy()
		for _, n := range s.Standbys() {
			s.Eventually("a synchronized slot on "+n.Name, func() error {
				s.Primary().Exec("app", "SELECT pg_log_standby_snapshot()") // otherwise every 15 s
				if n.Exec("app", "SELECT synced AND NOT temporary AND invalidation_reason IS NULL FROM pg_replication_slots WHERE slot_name = 'sub'") != "t" {
					return errors.New("there is none")
				}
				return nil
			})
		}
		s.awaitTrue(s.Primary(), "SELECT current_setting('synchronized_standby_slots') LIKE '%,%'")
		awaitSubscriber()
	}
	awaitSynced()
	s.switchTo(s.Standbys()[0])
	awaitSynced()

	p := s.Primary()
	p.Signal(syscall.SIGSTOP) // its connections stay open, as after a power cut
	s.Eventually("a promotion", func() error {
		for _, n := range s.Nodes {
			if n == p {
				continue
			}
			if code, _, _ := n.Get("/primary"); code == http.StatusOK {
				return nil
			}
		}
		return errors.New("no node accepts writes")
	})
	p.Kill()
	awaitSubscriber()
	p.Start()
	awaitSynced()
	s.Standbys()[0].Kill()
	awaitSubscriber()
	s.awaitAlarm(s.Primary(), "slot-missing", "")
	s.load.Verify()
}
