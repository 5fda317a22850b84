package node

import (
	"context"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestSurvivor does what docs/cluster/disaster-recovery.md says for the day on which two of three hosts are lost
// with their disks: the third one's data begin a new cluster, with two blank hosts, or alone
// until there are some.
func TestSurvivor(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Run("standby", func(t *testing.T) { survive(t, false, false, false) })
	t.Run("primary", func(t *testing.T) { survive(t, true, false, false) })
	t.Run("alone", func(t *testing.T) { survive(t, false, true, false) })
	t.Run("rebooted", func(t *testing.T) { survive(t, false, false, true) })
}

func survive(t *testing.T, primary, alone, rebooted bool) {
	c := newTrio(t, "local-nvme")
	c.lead("INSERT INTO public.ledger SELECT generate_series(1, 1000)")
	s := c.await("whole", func(s status) bool { return s.Open && len(s.S) == 2 })
	left := c.index(s.S[0])
	if primary {
		left = c.index(s.Primary)
	}
	ctx := context.WithoutCancel(t.Context())
	h := c.hosts[left]
	run := func(path string, args ...string) {
		t.Helper()
		if out, err := h.Run(ctx, place.Cmd{Path: path, Args: args}); err != nil {
			t.Fatalf("%s %v: %v\n%s", path, args, err, out)
		}
	}
	order := []int{left}
	// The primary goes last, or the other two could elect the survivor.
	for step := range c.hosts {
		i := (c.index(s.Primary) + 1 + step) % len(c.hosts)
		if i == left {
			continue
		}
		order = append(order, i)
		h := c.hosts[i]
		if _, _, err := h.(place.PowerCycler).Off(ctx); err != nil {
			t.Fatal(err)
		}
		if err := h.(place.Wiper).Wipe(ctx); err != nil {
			t.Fatal(err)
		}
	}
	if primary {
		c.awaitStopped(left)
	}
	if rebooted { // its agent reads no register any more, and starts nothing
		if _, _, err := h.(place.PowerCycler).Off(ctx); err != nil {
			t.Fatal(err)
		}
		if err := h.(place.PowerCycler).On(ctx); err != nil {
			t.Fatal(err)
		}
		c.start(left)
		for began := time.Now(); ; time.Sleep(100 * time.Millisecond) {
			if s, err := c.statusOf(left); err == nil && !s.Known {
				break
			} else if time.Since(began) > patience {
				t.Fatalf("the agent on the survivor: %+v, %v", s, err)
			}
		}
	}
	c.endAgent(left)
	if rebooted {
		c.pgctl(left, "-o", "-k "+h.RunDir()+"/hf", "-w", "start")
	}
	if !primary {
		c.pgctl(left, "promote")
		c.pgctl(left, "-m", "fast", "stop")
	}
	free := func(keep string) { // the directory belongs to no cluster
		run("/bin/mv", h.DataDir()+"/state", h.DataDir()+"/"+keep)
		run("/bin/rm", h.DataDir()+"/pg/holdfast.incarnation")
	}
	free("state.before")
	begin := func(of []int) *trio {
		n := &trio{t: t, client: c.client, logs: c.logs, user: c.user, secret: c.secret, bin: c.bin, stood: c.stood, procs: c.procs}
		for _, i := range of {
			n.hosts = append(n.hosts, c.hosts[i])
		}
		run("/bin/rm", "-rf", h.RunDir()+"/made")
		n.install(c.bin, nil)
		for i := range n.hosts {
			n.start(i)
		}
		return n
	}

	rows := "1000"
	if alone {
		n := begin(order[:1])
		n.await("open alone", func(s status) bool { return s.Open && len(s.S) == 0 })
		n.lead("INSERT INTO public.ledger SELECT generate_series(1001, 2000)")
		rows = "2000"
		n.endAgent(0)
		n.pgctl(0, "-m", "fast", "stop")
		free("state.alone")
	}
	for _, i := range order[1:] {
		if err := c.hosts[i].(place.PowerCycler).On(ctx); err != nil {
			t.Fatal(err)
		}
	}
	n := begin(order)
	n.await("whole again", func(s status) bool { return s.Open && len(s.S) == 2 })
	if have, err := n.local(ctx, 0, "SELECT count(*) FROM public.ledger"); err != nil || have != rows {
		t.Errorf("%s rows of %s (%v)", have, rows, err)
	}
}

// TestLeave does what docs/cluster/uninstall.md says for going back to a Postgres without the cluster.
func TestLeave(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newTrio(t, "local-nvme")
	c.lead("INSERT INTO public.ledger SELECT generate_series(1, 1000)")
	s := c.await("whole", func(s status) bool { return s.Open && len(s.S) == 2 })
	for _, name := range append([]string{s.Primary}, s.S...) {
		c.order("fence", name, "--yes")
	}
	prim := c.index(s.Primary)
	for i := range c.hosts {
		c.endAgent(i)
	}
	const leave = `cd "$1" && sed -i "/^include = 'holdfast.conf'/d" postgresql.conf &&
printf '%s\n' 'local all holdfast peer map=holdfast' 'host all all samenet scram-sha-256' > pg_hba.conf`
	h := c.hosts[prim]
	if out, err := h.Run(t.Context(), place.Cmd{Path: "/bin/sh", Args: []string{"-c", leave, "leave", h.DataDir() + "/pg"}}); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	c.pgctl(prim, "-o", "-k "+h.RunDir()+"/hf", "-w", "start")
	defer c.pgctl(prim, "-m", "fast", "stop")
	slots, err := c.local(t.Context(), prim, "SELECT count(pg_drop_replication_slot(slot_name)) FROM pg_replication_slots WHERE slot_type = 'physical'")
	if err != nil || slots != "2" {
		t.Errorf("dropped %s slots, want those of 2 standbys (%v)", slots, err)
	}
	for sql, want := range map[string]string{
		"INSERT INTO public.ledger VALUES (1001) RETURNING 1":                                    "1", // waits for nobody
		"SELECT count(*) FROM pg_settings WHERE sourcefile LIKE '%/holdfast.conf'":               "0",
		"SELECT current_setting('synchronous_standby_names') || current_setting('archive_mode')": "off",
	} {
		if have, err := c.local(t.Context(), prim, sql); err != nil || have != want {
			t.Errorf("%s: %q, %v", sql, have, err)
		}
	}
}

// endAgent ends a node's agent as a service manager does.
func (c *trio) endAgent(i int) {
	c.t.Helper()
	const sigterm = 15
	if err := c.procs[i].Signal(sigterm); err != nil {
		c.t.Fatal(err)
	}
	_ = c.procs[i].Wait()
}

// awaitStopped waits until a node's agent has stopped its Postgres.
func (c *trio) awaitStopped(i int) {
	c.t.Helper()
	pid := c.hosts[i].DataDir() + "/pg/postmaster.pid"
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		if _, err := c.hosts[i].Get(c.t.Context(), pid); err != nil {
			return
		}
		if time.Since(began) > patience {
			c.t.Fatal("a primary without the others goes on")
		}
	}
}
