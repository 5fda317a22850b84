// Package clustertest runs real holdfast clusters for tests, through the command line
// alone. Each node has its own loopback address, so root is not needed. Tests that need
// power cuts or partitions use the lab's hosts instead.
package clustertest

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// Name is the name of every test cluster.
const Name = "test"

// The application's role, which owns a database of the same name.
const (
	AppUser     = "app"
	AppPassword = "test-only"
)

// Timeout bounds every wait for a condition.
const Timeout = 90 * time.Second

// CommandTimeout ends a command that hangs. A major upgrade takes over three minutes on an
// overloaded machine.
const CommandTimeout = 6 * time.Minute

// nodePlaceholder stands for a node's name in the paths given to `cluster init`.
const nodePlaceholder = "NODENAME"

// Options describes a cluster. The zero value is three nodes: a, b and c.
type Options struct {
	Nodes     []string // a name, then the attributes of --node: "a,zone=x", "w,witness"
	InitFlags []string // further flags for `cluster init`
	Binary    string   // default: this checkout's build

	DefaultMode   bool   // leave the mode to `cluster init`; otherwise it is preferred, unless InitFlags or an archive give one
	VerifyBackups bool   // keep the trial restores that `cluster init` schedules
	BinDir        string // the PostgreSQL programs; default: HOLDFAST_PG_BINDIR, or the newest installed
}

// Patient has timers that a busy machine does not trip. Use it unless the timers are the test's subject.
var Patient = Options{InitFlags: []string{"--profile", "patient"}}

// Cluster is a test cluster. It is stopped and removed when the test ends.
type Cluster struct {
	Nodes   []*Node
	Dir     string // holds one directory per node
	InitDir string // the output of `cluster init`
	BinDir  string // the PostgreSQL programs
	Binary  string

	// All nodes use the same ports.
	Port, AgentPort, HTTPPort int

	t      testing.TB
	runDir string
	subnet string
}

var clusters atomic.Int32

// Start creates a cluster, waits until it is healthy and creates the application's database.
func Start(t testing.TB, o Options) *Cluster {
	t.Helper()
	c := New(t, o)
	c.Bootstrap()
	return c
}

// New writes a cluster's configuration and starts nothing.
func New(t testing.TB, o Options) *Cluster {
	t.Helper()
	if testing.Short() {
		t.Skip("starts Postgres")
	}
	bin, err := postgres.FindBinDir(cmp.Or(o.BinDir, os.Getenv("HOLDFAST_PG_BINDIR")))
	if err != nil {
		t.Skip(err)
	}
	c := &Cluster{
		t: t, BinDir: bin, Binary: o.Binary, Dir: sharedDir(t, testenv.ServerRoot(t)), runDir: sharedDir(t, "/dev/shm"),
		Port: testenv.Port(t), AgentPort: testenv.Port(t), HTTPPort: testenv.Port(t),
		subnet: fmt.Sprintf("127.%d.%d.", 1+os.Getpid()%251, clusters.Add(1)%256),
	}
	if c.Binary == "" {
		c.Binary = testbin.Build(t)
	}
	c.InitDir = filepath.Join(c.Dir, "init")
	t.Cleanup(c.close)

	template := Node{c: c, Name: nodePlaceholder}
	args := []string{"cluster", "init", Name, "--out", c.InitDir, "--bin", bin,
		"--etc", template.EtcDir(), "--state", template.StateDir(), "--data", template.DataDir(), "--run", template.RunDir(),
		"--port", strconv.Itoa(c.Port), "--agent-port", strconv.Itoa(c.AgentPort), "--http-port", strconv.Itoa(c.HTTPPort),
		"--hba", "host all all 127.0.0.0/8 scram-sha-256"}
	if o.Nodes == nil {
		o.Nodes = []string{"a", "b", "c"}
	}
	for _, spec := range o.Nodes {
		name, _, _ := strings.Cut(spec, ",")
		args = append(args, "--node", name+"="+c.AddNode(name).Host+spec[len(name):])
	}
	if o.Binary == "" && slices.Contains(o.InitFlags, "--archive") && !o.VerifyBackups {
		args = append(args, "--archive-verify-every", "off")
	}
	if o.Binary == "" && !slices.Contains(o.InitFlags, "--archive") {
		args = append(args, "--archive", "none")
	}
	if !o.DefaultMode && !slices.Contains(o.InitFlags, "--from-archive") {
		args = append(args, "--mode", "preferred")
	}
	args = append(args, o.InitFlags...)
	r := run(c.Binary, nil, args)
	if r.Code != 0 && o.Binary != "" && strings.Contains(r.Stderr, "give --archive none") { // releases before 1.1 know no such value
		r = run(c.Binary, nil, append(args, "--archive", "none"))
	}
	if r.Code != 0 {
		t.Fatalf("cluster init: %s", r)
	}
	for _, n := range c.Nodes {
		n.Install(filepath.Join(c.InitDir, n.Name))
	}
	return c
}

// Bootstrap starts the nodes of a new cluster and creates the application's database.
func (c *Cluster) Bootstrap() {
	c.t.Helper()
	for _, n := range c.Nodes {
		n.Start()
	}
	c.AwaitHealthy()
	c.Primary().Exec("postgres", "CREATE ROLE "+AppUser+" LOGIN PASSWORD '"+AppPassword+"'", "CREATE DATABASE "+AppUser+" OWNER "+AppUser)
}

// AddNode allocates an address and directories for a node. It does not join the cluster.
func (c *Cluster) AddNode(name string) *Node {
	n := &Node{c: c, Name: name, Host: c.subnet + strconv.Itoa(len(c.Nodes)+1), Binary: c.Binary}
	c.Nodes = append(c.Nodes, n)
	return n
}

// Node returns the node of that name.
func (c *Cluster) Node(name string) *Node {
	c.t.Helper()
	for _, n := range c.Nodes {
		if n.Name == name {
			return n
		}
	}
	c.t.Fatalf("no node %q", name)
	return nil
}

// Eventually polls check until it returns nil.
func (c *Cluster) Eventually(what string, check func() error) {
	c.t.Helper()
	deadline := time.Now().Add(Timeout)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			c.t.Fatalf("timed out waiting for %s: %v", what, err)
		}
		time.Sleep(200 * time.Millisecond)
	}
}

func (c *Cluster) close() {
	for _, n := range c.Nodes {
		if c.t.Failed() {
			c.t.Logf("agent log of %s:\n%s", n.Name, lastLines(n.LogFile(), 40))
			c.t.Logf("Postgres log of %s:\n%s", n.Name, lastLines(filepath.Join(n.StateDir(), "postgres.log"), 15))
		}
	}
	for _, n := range c.Nodes {
		n.Kill()
	}
	if c.t.Failed() {
		c.keepLogs()
	}
}

// keepLogs copies the whole logs, because their ends often only repeat a consequence.
func (c *Cluster) keepLogs() {
	dir, err := os.MkdirTemp("", "holdfast-failed-")
	if err != nil {
		c.t.Log("cannot keep the logs:", err)
		return
	}
	for _, n := range c.Nodes {
		for _, path := range []string{n.LogFile(), filepath.Join(n.StateDir(), "postgres.log")} {
			if text, err := os.ReadFile(path); err == nil {
				_ = os.WriteFile(filepath.Join(dir, n.Name+"-"+filepath.Base(path)), text, 0o600)
			}
		}
	}
	c.t.Log("the whole logs are in", dir)
}

func (c *Cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// sharedDir returns a temporary directory that the postgres user can enter.
func sharedDir(t testing.TB, parent string) string {
	t.Helper()
	dir, err := os.MkdirTemp(parent, "holdfast-cluster-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	return dir
}

func lastLines(path string, n int) string {
	b, _ := os.ReadFile(path)
	lines := strings.Split(strings.TrimSpace(string(b)), "\n")
	return cmp.Or(strings.Join(lines[max(0, len(lines)-n):], "\n"), "(empty)")
}
