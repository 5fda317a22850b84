package setupcmd

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/sdnotify"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/provision/clustergen"
	"github.com/holdfast-db/holdfast/internal/provision/localcluster"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// single writes the configuration of a cluster of one node, and returns its file.
func single(t *testing.T) string {
	t.Helper()
	if _, err := postgres.FindBinDir(""); err != nil {
		t.Skip(err)
	}
	if os.Geteuid() == 0 {
		if _, err := user.Lookup("postgres"); err != nil {
			t.Skip(err)
		}
	}
	dir, err := os.MkdirTemp("/var/tmp", "hf-cli-") // short, and others may pass
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := localcluster.StopPostgres(filepath.Join(dir, "pg"), false); err != nil {
			t.Error(err)
		}
		_ = os.RemoveAll(dir)
	})
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	run, err := os.MkdirTemp("/dev/shm", "hf-cli-")
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(run) })
	if err := os.Chmod(run, 0o755); err != nil {
		t.Fatal(err)
	}
	m := config.Member{Name: "a", Address: freeAddress(t), Postgres: freeAddress(t)}
	l := clustergen.Layout{Etc: filepath.Join(dir, "etc", "a"), State: filepath.Join(dir, "state"), Run: filepath.Join(run, "run"), Data: filepath.Join(dir, "pg"), User: "postgres", HTTPPort: testenv.Port(t)}
	s := clustergen.Spec{Name: "one", Mode: config.ModePreferred, Profile: config.ProfileDefault, K: 1, Nodes: []clustergen.Node{{Member: m, Layout: l}}}
	if err := s.Write(filepath.Join(dir, "etc")); err != nil {
		t.Fatal(err)
	}
	return filepath.Join(dir, "etc", "a", "node.yaml")
}

func freeAddress(t *testing.T) string {
	t.Helper()
	return fmt.Sprintf("127.0.0.1:%d", testenv.Port(t))
}

// manager is the service manager's end of the socket.
type manager struct {
	path string
	said chan string
}

func newManager(t *testing.T) *manager {
	t.Helper()
	m := &manager{path: filepath.Join(t.TempDir(), "notify"), said: make(chan string, 1000)}
	c, err := net.ListenPacket("unixgram", m.path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	go func() {
		b := make([]byte, 4096)
		for {
			n, _, err := c.ReadFrom(b)
			if err != nil {
				return
			}
			m.said <- string(b[:n])
		}
	}()
	return m
}

func (m *manager) await(t *testing.T, want string) {
	t.Helper()
	for end := time.After(time.Minute); ; {
		select {
		case s := <-m.said:
			if s == want {
				return
			}
		case <-end:
			t.Fatalf("%s was not said within a minute", want)
		}
	}
}

// stuck is a log that does not return while it is on: what writes to it hangs.
type stuck struct {
	slog.Handler
	on   *atomic.Bool
	free chan struct{}
}

func (s stuck) Handle(ctx context.Context, r slog.Record) error {
	if s.on.Load() && strings.HasPrefix(r.Message, "propose") { // what the loop itself says
		<-s.free
	}
	return s.Handler.Handle(ctx, r)
}

// TestWatchdog: over a real socket, a node says that it is ready, that its loop
// goes round, no longer so while the loop is stuck, and that it stops.
func TestWatchdog(t *testing.T) {
	file := single(t)
	m := newManager(t)
	const every = 800 * time.Millisecond
	t.Setenv("NOTIFY_SOCKET", m.path)
	t.Setenv("WATCHDOG_USEC", fmt.Sprint(every.Microseconds()))
	env := command.Env{Stdout: io.Discard, Stderr: io.Discard, Getenv: func(string) string { return "" }, Version: "test", Root: os.Geteuid() == 0}
	c, err := localnode.LoadConfig(env, file)
	if err != nil {
		t.Fatal(err)
	}
	o, err := nodeOptions(t.Context(), env, c)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	notifier := sdnotify.Start(slog.Default())
	o.Notify = notifier.Notify
	h := stuck{slog.NewTextHandler(io.Discard, nil), &atomic.Bool{}, make(chan struct{})} //nolint:sloglint // DiscardHandler would never call Handle
	o.Log = slog.New(h)
	ended := make(chan error, 1)
	go func() {
		defer notifier.Close()
		ended <- node.Run(ctx, o)
	}()
	m.await(t, "READY=1")
	for range 4 {
		m.await(t, "WATCHDOG=1")
	}
	f := localnode.Agent{Config: file}
	for end := time.Now().Add(time.Minute); ; {
		var s api.Status
		if err := f.Call(ctx, env, http.MethodGet, "/status", nil, &s); err == nil && s.Open {
			break
		} else if time.Now().After(end) {
			t.Fatalf("not open within a minute: %v, %+v", err, s)
		}
		time.Sleep(50 * time.Millisecond)
	}

	h.on.Store(true)
	go func() { // the register is written, the loop says so, and hangs
		var r api.Reply
		_ = f.Call(ctx, env, http.MethodPost, "/command", cluster.Command{Kind: cluster.Pause}, &r)
	}()
	deadline := time.Now().Add(30 * time.Second)
	for last := time.Now(); time.Since(last) < 2*every; {
		select {
		case <-m.said:
			last = time.Now()
		case <-time.After(every / 10):
		}
		if time.Now().After(deadline) {
			t.Fatal("the watchdog is told of a loop that is stuck")
		}
	}
	h.on.Store(false)
	close(h.free)
	m.await(t, "WATCHDOG=1")
	cancel()
	m.await(t, "STOPPING=1")
	select {
	case err := <-ended:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(time.Minute):
		t.Error("the agent does not end when it is told to")
	}
}

// An agent that restarts within its process has no event loop, and systemd must not take it for stuck.
func TestWatchdogDuringARestart(t *testing.T) {
	m := newManager(t)
	t.Setenv("NOTIFY_SOCKET", m.path)
	t.Setenv("WATCHDOG_USEC", "40000")
	n := sdnotify.Start(slog.Default())
	defer n.Close()
	n.Notify(sdnotify.Restarting)
	for range 5 {
		m.await(t, "WATCHDOG=1")
	}
	n.Notify("READY=1")
	m.await(t, "READY=1")
	select {
	case said := <-m.said:
		t.Errorf("got %q, although only the event loop may ping now", said)
	case <-time.After(200 * time.Millisecond):
	}
}

// TestNotifierIsNotHeldUp: a service manager that reads nothing does not keep the
// loop.
func TestNotifierIsNotHeldUp(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notify")
	c, err := net.ListenPacket("unixgram", path)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close() //nolint:errcheck // a test's
	t.Setenv("NOTIFY_SOCKET", path)
	n := sdnotify.Start(slog.New(slog.DiscardHandler))
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer n.Close()
		for range 2000 { // more than the socket and the queue hold
			n.Notify("STATUS=" + strings.Repeat("x", 1000))
			runtime.Gosched()
		}
	}()
	select {
	case <-done:
	case <-time.After(30 * time.Second):
		t.Error("a full socket blocks the caller")
	}
}

// TestUnit: systemd finds nothing wrong with the unit, which starts what `cluster
// init` lays out.
func TestUnit(t *testing.T) {
	const file = "../../../packaging/holdfast-node@.service"
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"Type=notify", "KillMode=process", "RuntimeDirectory=holdfast\n", "RuntimeDirectoryPreserve=yes", "Restart=always", "RestartSec=100ms", "StartLimitIntervalSec=0", "WatchdogSec=",
		"TimeoutStartSec=infinity", "OOMScoreAdjust=-", "node --config /etc/holdfast/%i/node.yaml"} {
		if !strings.Contains(string(b), want) {
			t.Errorf("the unit lacks %s", want)
		}
	}
	program, err := exec.LookPath("systemd-analyze")
	if err != nil {
		t.Skip("no systemd-analyze here")
	}
	// The program is not installed where the unit has it: one that is there stands in.
	text := strings.ReplaceAll(string(b), "=holdfast ", "=true ")
	unit := filepath.Join(t.TempDir(), "holdfast-node@.service")
	if err := os.WriteFile(unit, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(t.Context(), program, "verify", "--man=no", unit).CombinedOutput()
	if err != nil || strings.Contains(string(out), "holdfast-node@") {
		t.Errorf("systemd-analyze verify: %v\n%s", err, out)
	}
}
