package node

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// pgctl runs pg_ctl by hand on a node's data directory.
func (c *trio) pgctl(i int, args ...string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	h := c.hosts[i]
	args = append([]string{"-D", h.DataDir() + "/pg", "-l", filepath.Join(h.RunDir(), "by-hand.log"), "-t", strconv.Itoa(int(patience.Seconds()))}, args...)
	if out, err := h.Run(ctx, place.Cmd{Path: filepath.Join(c.bin, "pg_ctl"), Args: args}); err != nil {
		c.t.Fatalf("pg_ctl %v: %v\n%s", args, err, out)
	}
}

// lets waits until whoever leads lets a new client in.
func (c *trio) lets() {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	for {
		s := c.await("open", func(s status) bool { return s.Open })
		conn, err := c.connect(ctx, c.client, c.index(s.Primary))
		if err == nil {
			_ = conn.Close(ctx)
			return
		}
		select {
		case <-ctx.Done():
			c.t.Fatalf("node %s lets no client in within %v: %v", s.Primary, patience, err)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// whole waits until the load goes on, ends it, and counts what is lost.
func (w *writer) whole() {
	c := w.c
	c.t.Helper()
	if _, err := w.firstAfter(time.Now()); err != nil {
		c.t.Fatal(err)
	}
	w.Stop()
	w.requireNoLoss()
	c.tellLogs()
}

// TestStopBegunByHand: a smart stop of the primary that waits for sessions lets nobody
// new in. It is ended, and the primary starts again; nothing is lost.
func TestStopBegunByHand(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newTrio(t, "local-nvme")
	w := c.write()
	before := c.await("open", func(s status) bool { return s.Open && len(s.S) == 2 })
	p := c.index(before.Primary)
	if _, err := w.firstAfter(time.Now()); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	c.pgctl(p, "stop", "-m", "smart", "--no-wait")
	for { // its effect is seen before its end is waited for
		conn, err := c.connect(t.Context(), c.client, p)
		if err != nil {
			break
		}
		_ = conn.Close(t.Context())
		if time.Since(began) > patience {
			t.Fatal("a smart stop lets clients in")
		}
	}
	n := c.await("open again", func(s status) bool { return s.Open && len(s.S) == 2 })
	c.lets()
	took := time.Since(began)
	w.whole()
	t.Logf("lets clients in again after %v, in epoch %d (before: %d)", took.Round(time.Millisecond), n.Epoch, before.Epoch)
}

// TestStartedByHand: Postgres on the primary's and on a standby's directory was started by
// somebody else while no agent was there. The agents end it and start it as their own.
func TestStartedByHand(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newTrioWith(t, []string{"HOLDFAST_UNGUARDED=yes"}, "local-nvme") // nobody else ends it meanwhile
	w := c.write()
	s := c.await("open", func(s status) bool { return s.Open && len(s.S) == 2 })
	if _, err := w.firstAfter(time.Now()); err != nil {
		t.Fatal(err)
	}
	const sigkill = 9
	for _, p := range c.procs { // all at once, so that nobody else is elected meanwhile
		if err := p.Signal(sigkill); err != nil {
			t.Fatal(err)
		}
	}
	for _, p := range c.procs {
		<-p.Done()
	}
	p := c.index(s.Primary)
	for _, i := range []int{p, (p + 1) % 3} {
		c.pgctl(i, "restart", "-m", "fast", "-o", "-c unix_socket_directories="+c.hosts[i].RunDir())
	}
	for i := range c.hosts {
		c.start(i)
	}
	c.await("open, with both standbys in S", func(s status) bool { return s.Open && len(s.S) == 2 })
	c.lets()
	w.whole()
}

// TestAgentGone: the primary's agent dies, and nobody starts it again. Another node leads,
// and the former primary ends too: a client that asks it first must not wait there.
func TestAgentGone(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newTrio(t, "local-nvme")
	w := c.write()
	before := c.await("open", func(s status) bool { return s.Open && len(s.S) == 2 })
	if _, err := w.firstAfter(time.Now()); err != nil {
		t.Fatal(err)
	}
	p := c.index(before.Primary)
	const sigkill = 9
	if err := c.procs[p].Signal(sigkill); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	c.await("another leads", func(s status) bool { return s.Open && s.Primary != before.Primary })
	for {
		conn, err := c.connect(t.Context(), c.client, p)
		if err != nil {
			t.Logf("nobody is let in after %v: %v", time.Since(began).Round(time.Millisecond), err)
			break
		}
		_ = conn.Close(t.Context())
		if time.Since(began) > patience {
			t.Fatal("a former primary without an agent lets clients in")
		}
		time.Sleep(20 * time.Millisecond)
	}
	c.start(p)
	c.await("whole again", func(s status) bool { return s.Open && len(s.S) == 2 })
	w.whole()
	c.otherName(p, false)
	s := c.await("whole with the right name", func(s status) bool { return s.Open && len(s.S) == 2 && len(s.Waiting) == 0 })
	c.otherName(c.index(s.Primary), true)
	c.await("whole with the right name again", func(s status) bool { return s.Open && len(s.S) == 2 && len(s.Waiting) == 0 })
}

// otherName restarts an agent whose configuration has another name for the cluster: it
// is refused, or it would be elected one day and could not lead.
func (c *trio) otherName(i int, leads bool) {
	c.t.Helper()
	const refused = 4
	right := c.made[i]["node.yaml"]
	c.made[i]["node.yaml"] = bytes.Replace(right, []byte("cluster: drill\n"), []byte("cluster: dril\n"), 1)
	c.equip(i)
	c.endAgent(i)
	c.start(i)
	var exit *place.ExitError
	if err := c.procs[i].Wait(); !errors.As(err, &exit) || exit.Code != refused || !strings.Contains(c.logs[i].String(), `this cluster is named "drill", but the configuration says "dril"`) {
		c.t.Errorf("an agent with another name for the cluster: %v\n%s", err, c.logs[i])
	}
	// Each refused agent answers for a moment: that must not spare a former primary.
	for began := time.Now(); leads; {
		conn, err := c.connect(c.t.Context(), c.client, i)
		if err != nil {
			break
		}
		_ = conn.Close(c.t.Context())
		if time.Since(began) > patience {
			c.t.Fatal("a former primary whose agent is refused lets clients in")
		}
		time.Sleep(time.Second) // as the service manager does between refusals
		c.start(i)
		_ = c.procs[i].Wait()
	}
	c.made[i]["node.yaml"] = right
	c.equip(i)
	c.start(i)
}
