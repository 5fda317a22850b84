package node

import (
	"context"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// beginLongWrite starts a transaction that writes WAL until its session ends. Without commits,
// Postgres flushes only full pages, so every flush position lies inside a record.
func (c *trio) beginLongWrite(host int) (ended <-chan error) {
	c.t.Helper()
	c.lead("ALTER SYSTEM SET wal_writer_delay = '5ms'", "SELECT pg_reload_conf()") // as many flushes as in a fast load
	conn, err := c.connect(c.t.Context(), c.client, host)
	if err != nil {
		c.t.Fatal(err)
	}
	const write = "SELECT count(pg_logical_emit_message(true, '', repeat('x', 9000))::text || pg_sleep(0.005)) FROM generate_series(1, $1::int)"
	if _, err = conn.Exec(c.t.Context(), "BEGIN"); err == nil {
		_, err = conn.Exec(c.t.Context(), write, 100)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	result := make(chan error, 1)
	go func() {
		defer func() { _ = conn.Close(context.Background()) }()
		_, err := conn.Exec(c.t.Context(), write, 1000000)
		result <- err
	}()
	return result
}

func isWhole(s status) bool { return s.Open && len(s.S) == 2 }

// A new agent takes over the running primary, and the transaction goes on.
func TestAgentRestartDuringALongWrite(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newTrio(t, "local-nvme")
	before := c.await("whole", isWhole)
	p := c.index(before.Primary)
	ended := c.beginLongWrite(p)
	for round := range 12 {
		if err := c.procs[p].Signal(int(syscall.SIGTERM)); err != nil {
			t.Fatal(err)
		}
		<-c.procs[p].Done()
		c.start(p)
		select {
		case err := <-ended:
			t.Fatalf("round %d: the transaction ended: %v", round, err)
		case <-time.After(3 * time.Second):
		}
		if now := c.await("whole again", isWhole); now.Epoch != before.Epoch {
			t.Fatalf("round %d: epoch %d became %d: %+v", round, before.Epoch, now.Epoch, now.Failovers)
		}
	}
}

// The standbys have received part of a record that the next timeline does not have.
func TestPowerCutDuringALongWrite(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newTrio(t, "local-nvme")
	for range 12 {
		before := c.await("whole", isWhole)
		p := c.index(before.Primary)
		c.beginLongWrite(p)
		c.powerOffUntil(p, "another leads", func(s status) bool { return s.Open && s.Primary != before.Primary })
	}
	c.await("whole", isWhole)
}

// A dead standby leaves the synchronous standbys and returns to them, although nothing commits.
func TestStandbyReturnsDuringALongWrite(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newTrio(t, "local-nvme")
	p := c.index(c.await("whole", isWhole).Primary)
	ended, standby := c.beginLongWrite(p), (p+1)%3
	for round := range 8 {
		began := time.Now()
		c.powerOffUntil(standby, "without the standby", func(s status) bool { return len(s.S) == 1 })
		c.await("whole again", isWhole)
		t.Logf("round %d took %v", round, time.Since(began).Round(time.Millisecond))
	}
	if len(ended) > 0 {
		t.Errorf("the transaction ended: %v", <-ended)
	}
}

func (c *trio) powerOffUntil(host int, what string, ok func(status) bool) {
	c.t.Helper()
	power := c.hosts[host].(place.PowerCycler)
	if _, _, err := power.Off(c.t.Context()); err != nil {
		c.t.Fatal(err)
	}
	c.await(what, ok)
	if err := power.On(context.WithoutCancel(c.t.Context())); err != nil {
		c.t.Fatal(err)
	}
	c.start(host)
}
