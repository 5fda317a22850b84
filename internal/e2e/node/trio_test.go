// Package node drills whole nodes: three hosts of the lab with disks and Postgres
// of their own, the program as a user has it, and a client beside them that counts
// what was acknowledged.
package node

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/local"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/ledger"
	"github.com/holdfast-db/holdfast/internal/testutil/standstill"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
)

const (
	// patience is how long anything may take that has to happen.
	patience = 2 * time.Minute
	// excuse is for how long the machine may have stood still lately before an
	// election, or an order that was given up, is nobody's fault: silence of that
	// length begins an election.
	excuse, lately = 500 * time.Millisecond, 20 * time.Second
)

// trio is three nodes on three hosts, and a host for clients.
type trio struct {
	t      testing.TB
	hosts  []place.Host
	client place.Host
	procs  []place.Process
	logs   []*tail
	user   string
	secret string
	made   []map[string][]byte                 // each node's folder, by file
	bin    string                              // where PostgreSQL's programs are
	verify string                              // archive.verify_dir
	env    []string                            // of the agents
	stood  func(since time.Time) time.Duration // for how long the machine stood still
	slack  time.Duration                       // added to the timeouts of the writer and of status
}

// newTrio founds a cluster on disks of a kind and waits until both standbys may
// confirm commits. flags go to `cluster init`.
func newTrio(t testing.TB, disk string, flags ...string) *trio {
	t.Helper()
	return newTrioWith(t, nil, disk, flags...)
}

// newTrioWith is newTrio with variables in the agents' environment.
func newTrioWith(t testing.TB, env []string, disk string, flags ...string) *trio {
	t.Helper()
	if testing.Short() {
		t.Skip("the lab takes longer than -short allows")
	}
	if os.Geteuid() != 0 {
		t.Skip("the lab needs root for network namespaces and simulated disks")
	}
	bin, err := postgres.FindBinDir(os.Getenv("HOLDFAST_PG_BINDIR"))
	if err != nil {
		t.Skip(err)
	}
	program := testbin.Build(t)
	verifyDir := sharedArchive(t) // a power cut leaves a verification's files behind
	p, err := local.New(local.Options{Binary: program, WorkDir: t.TempDir(), Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := p.Release(context.Background()); err != nil {
			t.Errorf("release the hosts: %v", err)
		}
	})
	var specs []place.HostSpec
	for i := range 3 {
		specs = append(specs, place.HostSpec{Name: string(rune('a' + i)), Disk: disk, Seed: uint64(i + 1)})
	}
	all, err := p.Acquire(t.Context(), append(specs, place.HostSpec{Name: "client"}))
	if err != nil {
		t.Fatal(err)
	}
	c := &trio{t: t, hosts: all[:3], client: all[3], procs: make([]place.Process, 3), logs: make([]*tail, 3), user: "app", secret: "drill-only", bin: bin, env: env, stood: standstill.Watch(t)}
	for i := range c.logs {
		c.logs[i] = &tail{}
	}
	t.Cleanup(func() {
		if t.Failed() {
			for i, l := range c.logs {
				t.Logf("the end of what node %s logged:\n%s", c.hosts[i].Name(), l)
			}
		}
	})
	c.verify = verifyDir
	c.install(bin, flags)
	for i := range c.hosts {
		c.start(i)
	}
	c.await("open, with both standbys in S", func(s status) bool { return s.Open && len(s.S) == 2 })
	c.lead("DROP TABLE IF EXISTS public.ledger", "DROP ROLE IF EXISTS "+c.user, fmt.Sprintf("CREATE ROLE %s LOGIN PASSWORD '%s'", c.user, c.secret),
		"CREATE TABLE public.ledger (id bigint PRIMARY KEY)", "GRANT ALL ON public.ledger TO "+c.user)
	return c
}

// install makes the configuration with the program itself, and puts each node's
// folder on its host.
func (c *trio) install(bin string, flags []string) {
	c.t.Helper()
	h := c.hosts[0]
	args := []string{"cluster", "init", "drill", "--out", filepath.Join(h.RunDir(), "made"), "--etc", h.DataDir() + "/etc", "--state", h.DataDir() + "/state",
		"--data", h.DataDir() + "/pg", "--run", h.RunDir() + "/hf", "--bin", bin, "--hba", "host all all all scram-sha-256",
		"--archive", "none", "--mode", "preferred"}
	for _, x := range c.hosts {
		args = append(args, "--node", x.Name()+"="+x.Addr())
	}
	if _, err := h.Run(c.t.Context(), place.Cmd{Path: "holdfast", Args: append(args, flags...)}); err != nil {
		c.t.Fatal(err)
	}
	c.made = make([]map[string][]byte, len(c.hosts))
	for i, x := range c.hosts {
		c.made[i] = map[string][]byte{}
		for _, f := range []string{"node.yaml", "ca.crt", "node.crt", "node.key"} {
			b, err := h.Get(c.t.Context(), filepath.Join(h.RunDir(), "made", x.Name(), f))
			if err != nil {
				c.t.Fatal(err)
			}
			b = bytes.Replace(b, []byte("\narchive:\n"), []byte("\narchive:\n  verify_dir: "+c.verify+"\n"), 1)
			c.made[i][f] = bytes.ReplaceAll(bytes.ReplaceAll(b, []byte(h.DataDir()), []byte(x.DataDir())), []byte(h.RunDir()), []byte(x.RunDir()))
		}
		c.equip(i)
	}
}

// equip puts a node's folder on its host's disk.
func (c *trio) equip(i int) {
	c.t.Helper()
	for name, b := range c.made[i] {
		if err := c.hosts[i].Put(c.t.Context(), c.hosts[i].DataDir()+"/etc/"+name, b, 0o600); err != nil {
			c.t.Fatal(err)
		}
	}
}

func (c *trio) config(i int) string { return c.hosts[i].DataDir() + "/etc/node.yaml" }

// start starts the agent on a host.
func (c *trio) start(i int) {
	c.t.Helper()
	p, err := c.hosts[i].Start(c.t.Context(), place.Cmd{Path: "holdfast", Args: []string{"node", "--config", c.config(i)}, Env: c.env, Stdout: c.logs[i], Stderr: c.logs[i]})
	if err != nil {
		c.t.Fatal(err)
	}
	c.procs[i] = p
}

// status is the part of `holdfast status --json` that drills look at.
type status struct {
	Known   bool
	Epoch   uint64
	Primary string
	Open    bool
	S       []string
	K       int
	Ready   bool `json:"failover_ready"`
	Waiting []string
	Members []struct {
		Node, Role, State, Follows, Overloaded string
		Answers                                bool
		Timeline                               uint32
		Alarms                                 alarm.Active
	}
	Failovers []phases
	Proxies   []struct{ Primary string }
}

// phases are in milliseconds since the former primary was last heard.
type phases struct {
	Epoch    uint64
	Detected float64 `json:"detected_ms"`
	Named    float64 `json:"named_ms"`
	Promoted float64 `json:"promoted_ms"`
	Opened   float64 `json:"opened_ms"`
}

func (s status) phases() phases {
	for _, f := range s.Failovers {
		if f.Epoch == s.Epoch {
			return f
		}
	}
	return phases{}
}

// statusOf leaves the limit to the command in a storm, where an agent waits 6 s for a slow member.
func (c *trio) statusOf(i int) (status, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), 5*time.Second+c.slack)
	defer cancel()
	out, err := c.hosts[i].Run(ctx, place.Cmd{Path: "holdfast", Args: []string{"status", "--json", "--config", c.config(i)}})
	var s status
	if err == nil {
		err = json.Unmarshal(out, &s)
	}
	return s, err
}

// await waits until a status that any powered node gives is right.
func (c *trio) await(what string, ok func(status) bool) status {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	var last status
	var lastErr error
	for {
		began := time.Now()
		for i, h := range c.hosts {
			if !h.(place.PowerCycler).Powered() {
				continue
			}
			s, err := c.statusOf(i)
			if err != nil {
				lastErr = err
				continue
			}
			last = s
			if ok(s) {
				return s
			}
		}
		select {
		case <-ctx.Done():
			c.t.Fatalf("not %s within %s; last status %+v, last error %v", what, patience, last, lastErr)
		case <-time.After(max(50*time.Millisecond, time.Since(began))): // who asks all the time slows down what it waits for
		}
	}
}

func (c *trio) index(name string) int {
	return slices.IndexFunc(c.hosts, func(h place.Host) bool { return h.Name() == name })
}

// connect opens a session on a node from another host.
func (c *trio) connect(ctx context.Context, from place.Host, i int) (*pgx.Conn, error) {
	return pgx.ConnectConfig(ctx, c.login(from, i))
}

func (c *trio) login(from place.Host, i int) *pgx.ConnConfig {
	cfg, err := pgx.ParseConfig("")
	if err != nil {
		c.t.Fatal(err)
	}
	cfg.Host, cfg.Port, cfg.User, cfg.Password, cfg.Database = c.hosts[i].Addr(), 5432, c.user, c.secret, "postgres"
	cfg.TLSConfig, cfg.Fallbacks = nil, nil
	cfg.LookupFunc = func(_ context.Context, h string) ([]string, error) { return []string{h}, nil }
	cfg.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
		return from.Dial(ctx, network, addr)
	}
	return cfg
}

// local runs statements on a node's own socket, as its superuser.
func (c *trio) local(ctx context.Context, i int, sql ...string) (string, error) {
	h := c.hosts[i]
	args := []string{"-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-h", h.RunDir() + "/hf", "-p", "5432", "-U", "holdfast", "-d", "postgres"}
	for _, q := range sql {
		args = append(args, "-c", q)
	}
	out, err := h.Run(ctx, place.Cmd{Path: "/usr/bin/psql", Args: args})
	return strings.TrimSpace(string(out)), err
}

// lead runs statements at whoever leads. They are run again when they fail, since
// another may be elected at any time.
func (c *trio) lead(sql ...string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	for {
		s := c.await("open", func(s status) bool { return s.Open })
		out, err := c.local(ctx, c.index(s.Primary), sql...)
		if err == nil {
			return
		}
		if ctx.Err() != nil {
			c.t.Fatalf("%s on %s: %v\n%s", sql, s.Primary, err, out)
		}
	}
}

// order gives an order on node b until it is carried out, and returns when that one
// was given. At a bad moment it is refused, and one that takes too long is given up.
func (c *trio) order(args ...string) (began time.Time) {
	c.t.Helper()
	for deadline := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) {
		began = time.Now()
		out, err := c.hosts[1].Run(c.t.Context(), place.Cmd{Path: "holdfast", Args: append(args, "--config", c.config(1))})
		if err == nil {
			return began
		}
		says := func(s string) bool { return bytes.Contains(out, []byte(s)) }
		again := says("try again") || says("can be promoted now") || says("has not caught up") || c.excused()
		if !again || time.Now().After(deadline) {
			c.t.Fatalf("%v: %v: %s", args, err, out)
		}
	}
}

// excused says whether the machine has lately stood still for too long.
func (c *trio) excused() bool {
	still := c.stood(time.Now().Add(-lately))
	if still > excuse {
		c.t.Logf("of the last %v, the machine stood still for %v", lately, still.Round(time.Millisecond))
	}
	return still > excuse
}

// writer has one client for each node, which writes while that node takes writes.
type writer struct {
	*ledger.Load
	c *trio
}

func (c *trio) write() *writer {
	var clients []ledger.Client
	for i := range c.hosts {
		server := c.login(c.client, i).Config
		server.ConnectTimeout = time.Second + c.slack
		clients = append(clients, ledger.Client{Servers: []*pgconn.Config{&server}, Timeout: 2*time.Second + c.slack, Pause: 2 * time.Millisecond, WaitsOnStandby: true})
	}
	return &writer{ledger.Start(c.t, clients...), c}
}

// firstAfter waits for the first acknowledgement of a write sent after t.
func (w *writer) firstAfter(t time.Time) (ledger.Ack, error) {
	ctx, cancel := context.WithTimeout(w.c.t.Context(), patience)
	defer cancel()
	if wait.Until(ctx, 20*time.Millisecond, func() bool { return w.Wrote(1, t) == nil }) != nil {
		return ledger.Ack{}, fmt.Errorf("no write within %s: %w", patience, w.Wrote(1, t))
	}
	return w.Acks().SentAfter(t)[0], nil
}

// requireNoLoss looks for the acknowledged writes on the primary. It believes a node that led
// before and after the read, because another may be elected at any time.
func (w *writer) requireNoLoss() {
	w.c.t.Helper()
	acks := w.Acks() // later ones may be missing from what is read
	ctx, cancel := context.WithTimeout(w.c.t.Context(), patience)
	defer cancel()
	for {
		led := w.c.await("open", func(s status) bool { return s.Open })
		out, err := w.c.local(ctx, w.c.index(led.Primary), "SELECT id FROM public.ledger")
		if err == nil && w.c.await("open", func(s status) bool { return s.Open }).Epoch == led.Epoch {
			acks.Require(w.c.t, strings.Fields(out))
			return
		}
		if ctx.Err() != nil {
			w.c.t.Fatalf("the ledger cannot be read on %s: %v\n%s", led.Primary, err, out)
		}
	}
}

// tail keeps the end of what is written to it.
type tail struct {
	mu  sync.Mutex
	buf []byte
}

func (l *tail) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.buf = append(l.buf, b...)
	if n := len(l.buf) - 64<<10; n > 0 {
		l.buf = append([]byte(nil), l.buf[n:]...)
	}
	return len(b), nil
}

func (l *tail) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return string(l.buf)
}

// tellLogs prints what the nodes and their servers logged, for whoever looks for
// where the time goes.
func (c *trio) tellLogs() {
	if os.Getenv("HOLDFAST_LOGS") == "" {
		return
	}
	for i := range c.logs {
		pg, _ := c.hosts[i].Get(c.t.Context(), c.hosts[i].DataDir()+"/state/postgres.log")
		c.t.Logf("node %s:\n%s\n%s", c.hosts[i].Name(), c.logs[i], pg[max(0, len(pg)-20000):])
	}
}
