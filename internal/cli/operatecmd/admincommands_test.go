package operatecmd

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clitest"
)

// Each admin command has a description and an example, and completes node names.
func TestAdminCommandHelp(t *testing.T) {
	file := filepath.Join(t.TempDir(), "node.yaml")
	text := "cluster: orders\nnode: b\nstate: /nonexistent/state\nrun: /nonexistent/run\nidentity: /nonexistent/etc\npostgres:\n  data: /nonexistent/pg\nmembers:\n" +
		"  - {name: a, address: \"10.0.0.1:7400\", postgres: \"10.0.0.1:5432\"}\n  - {name: b, address: \"10.0.0.2:7400\", postgres: \"10.0.0.2:5432\"}\n" +
		"  - {name: w, address: \"10.0.0.3:7400\", witness: true}\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	run := func(args ...string) (int, string) {
		var out bytes.Buffer
		code := clitest.Run(t.Context(), Commands, command.Env{Args: args, Stdout: &out, Stderr: &out, Getenv: func(k string) string { return map[string]string{"HOLDFAST_CONFIG": file}[k] }, Version: "test"})
		return code, out.String()
	}
	for name, node := range map[string]bool{"pause": false, "resume": false, "restart": false, "fence": true, "unfence": true, "reinit": true, "switchover": true, "failover": true} {
		code, help := run(name, "--help")
		if code != 0 || !strings.Contains(help, "Examples:\n  holdfast "+name) || strings.Index(help, "Usage:") < 40 {
			t.Errorf("%s --help: %d\n%s", name, code, help)
		}
		if !node {
			continue
		}
		if _, offered := run("__complete", name, ""); !strings.HasPrefix(offered, "a\nb\n:4") {
			t.Errorf("%s is completed with %q", name, offered)
		}
	}
}

// A command reports success only once the status shows its effect.
func TestAdminCommandOutcome(t *testing.T) {
	s := api.Status{Primary: "a", Waiting: []string{"a leads, and its Postgres starts"}, Members: []api.Member{{Node: "b", Answers: true, State: "fenced, and stopping"}}}
	if said, err := restarted(s, "a"); said != "" || err == nil || !strings.Contains(err.Error(), "its Postgres starts") {
		t.Errorf("stopped: %q, %v", said, err)
	}
	if said, err := fenced(s, "b"); said != "" || err == nil {
		t.Errorf("stopping: %q, %v", said, err)
	}
	s.Open, s.Members[0].State = true, api.StateFenced
	if said, err := restarted(s, "a"); said == "" || err != nil {
		t.Errorf("open again: %q, %v", said, err)
	}
	if said, err := fenced(s, "b"); said == "" || err != nil {
		t.Errorf("down: %q, %v", said, err)
	}
	s.Members[0].Answers = false
	if said, _ := fenced(s, "b"); !strings.Contains(said, "is unreachable") {
		t.Errorf("silent: %q", said)
	}
}

// agentOf starts a fake agent that answers each command with reply and applies fences to s. It
// returns the path of its configuration file and a function that lists the commands received.
func agentOf(t *testing.T, s api.Status, reply func(http.ResponseWriter)) (file string, told func() []cluster.Command) {
	t.Helper()
	dir, file := clitest.OneNode(t)
	l, err := net.Listen("unix", api.AdminSocket(dir))
	if err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	var all []cluster.Command
	srv := &http.Server{ReadHeaderTimeout: time.Second, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		if r.URL.Path == "/status" {
			_ = json.NewEncoder(w).Encode(s)
			return
		}
		var c cluster.Command
		if err := json.NewDecoder(r.Body).Decode(&c); err != nil {
			t.Error(err)
		}
		all = append(all, c)
		for i := range s.Members {
			if c.Kind == cluster.Fence && s.Members[i].Node == string(c.Node) {
				s.Members[i].State = api.StateFenced
			}
		}
		reply(w)
	})}
	go func() { _ = srv.Serve(l) }()
	t.Cleanup(func() { _ = srv.Close() })
	return file, func() []cluster.Command { mu.Lock(); defer mu.Unlock(); return all }
}

// terminal returns a pseudo-terminal with typed as its pending input.
func terminal(t *testing.T, typed string) io.Reader {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { _ = master.Close() })
	n, err := unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPTN)
	if err == nil {
		err = unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0)
	}
	if err != nil {
		t.Skip(err)
	}
	tty, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { _ = tty.Close() })
	if _, err := master.WriteString(typed); err != nil {
		t.Fatal(err)
	}
	return tty
}

// A command that stops or loses writes warns and asks for confirmation. An unknown node name is
// answered with the list of members.
func TestAdminCommandWarnings(t *testing.T) {
	well := api.Status{Cluster: "orders", Known: true, Primary: "a", Open: true, Members: []api.Member{{Node: "a", Answers: true, State: "open"}, {Node: "b", Answers: true}}}
	paused := well
	paused.Open, paused.Paused = false, true
	unseen := paused
	unseen.Members = []api.Member{{Node: "a"}, {Node: "b", Answers: true}}
	done := func(w http.ResponseWriter) {
		_, _ = io.WriteString(w, `{"ok":true,"text":"Everything after 0/1 may be lost."}`)
	}
	silent := func(w http.ResponseWriter) { http.Error(w, "a does not answer", http.StatusServiceUnavailable) }
	script := func(*testing.T) io.Reader { return strings.NewReader("yes\n") }
	types := func(s string) func(*testing.T) io.Reader {
		return func(t *testing.T) io.Reader { return terminal(t, s) }
	}
	nobody := func(t *testing.T) io.Reader {
		f, err := os.Open(os.DevNull)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = f.Close() })
		return f
	}
	for _, c := range []struct {
		line   string
		status api.Status
		reply  func(http.ResponseWriter)
		stdin  func(*testing.T) io.Reader
		code   int
		told   int
		says   []string
	}{
		{"fence a", well, done, script, command.ExitOK, 1, []string{"a is the primary", "stops all writes", "`holdfast switchover` first"}}, // a script is not prompted
		{"fence a", well, done, nobody, command.ExitOK, 1, []string{"a is the primary"}},
		{"fence a", well, done, types("no\n"), command.ExitRefused, 0, []string{"Type yes to go on: ", "nothing was done"}},
		{"fence a", well, done, types("\x04"), command.ExitRefused, 0, []string{"Type yes to go on: ", "nothing was done"}}, // Ctrl-D
		{"fence a", well, done, types("yes\n"), command.ExitOK, 1, []string{"a is the primary", "Postgres is down"}},
		{"fence a --yes", well, done, script, command.ExitOK, 1, []string{"a is the primary", "Postgres is down"}},
		{"reinit b", well, done, types("no\n"), command.ExitRefused, 0, []string{"replaces the data directory of b", "nothing was done"}},
		{"reinit b --yes", well, done, types("no\n"), command.ExitOK, 1, []string{"Rebuild scheduled"}},
		{"reinit b", well, done, nobody, command.ExitOK, 1, []string{"Rebuild scheduled"}},
		{"fence b", well, done, script, command.ExitOK, 1, []string{"Fenced: Postgres is down."}},
		{"fence", well, done, script, command.ExitUsage, 0, []string{"NODE is missing, as in: holdfast fence b"}},
		{"fence a b", well, done, script, command.ExitUsage, 0, []string{`"b" is one argument too many; it is: holdfast fence NODE`}},
		{"fence zz", well, done, script, command.ExitUsage, 0, []string{"zz is not a member of cluster orders (members: a, b)"}},
		{"switchover zz", well, done, script, command.ExitUsage, 0, []string{"zz is not a member of cluster orders (members: a, b)"}},
		{"resume", unseen, done, script, command.ExitOK, 1, []string{"The agent on primary a is unreachable", "stop it first", "Resumed"}},
		{"resume", unseen, done, types("no\n"), command.ExitRefused, 0, []string{"stop it first", "nothing was done"}},
		{"resume", paused, done, types("no\n"), command.ExitOK, 1, []string{"Resumed"}},
		{"failover --allow-data-loss", unseen, done, nobody, command.ExitRefused, 1, []string{"If Postgres is still running there", "may be lost"}},
		{"switchover b", paused, silent, script, command.ExitInfra, 1, []string{"a does not answer. The cluster is paused: after `holdfast resume`"}},
		{"failover --allow-data-loss", well, done, nobody, command.ExitRefused, 1, []string{"Primary a is accepting writes", "`holdfast switchover`", "Everything after 0/1 may be lost.", "nothing was done"}},
	} {
		t.Run(c.line, func(t *testing.T) {
			c.status.Members = append([]api.Member(nil), c.status.Members...)
			file, told := agentOf(t, c.status, c.reply)
			var out bytes.Buffer
			code := clitest.Run(t.Context(), Commands, command.Env{Args: append(strings.Fields(c.line), "--config", file), Stdin: c.stdin(t), Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }})
			if code != c.code || len(told()) != c.told {
				t.Errorf("exit code %d, want %d; told %v", code, c.code, told())
			}
			for _, want := range c.says {
				if !strings.Contains(out.String(), want) {
					t.Errorf("no %q in\n%s", want, out.String())
				}
			}
		})
	}
}

func TestChangesPrintOnlyJSON(t *testing.T) {
	for _, line := range []string{"pause", "cluster resume", "fence a", "unfence b", "reinit b", "restart"} {
		s := api.Status{Cluster: "orders", Known: true, Primary: "a", Open: true, Members: []api.Member{{Node: "a", Answers: true}, {Node: "b", Answers: true}}}
		file, _ := agentOf(t, s, func(w http.ResponseWriter) { _, _ = io.WriteString(w, `{"ok":true}`) })
		code, stdout, stderr := clitest.Line(t, Commands, line+" --json --config "+file)
		var got localnode.ChangeResult
		if err := json.Unmarshal([]byte(stdout), &got); err != nil || code != command.ExitOK || got.Primary != "a" || got.Message == "" || !strings.HasSuffix(stderr, got.Message+"\n") {
			t.Errorf("%s: exit %d, %v:\n%s%s", line, code, err, stdout, stderr)
		}
	}
}

func TestLastStandbyWarning(t *testing.T) {
	standby := func(name string, state api.State) api.Member { return api.Member{Node: name, InS: true, State: state} }
	b, c, downC := standby("b", api.StateStreaming), standby("c", api.StateStreaming), standby("c", api.StateStopped)
	for _, x := range []struct {
		mode, target string
		k            int
		standbys     []api.Member
		want         string
	}{
		{"preferred", "b", 1, []api.Member{b, c}, ""},
		{"preferred", "b", 1, []api.Member{b}, "new commits are only on a"},
		{"preferred", "b", 1, []api.Member{b, downC}, "new commits are only on a"},
		{"preferred", "c", 1, []api.Member{b, downC}, ""},
		{"preferred", "c", 1, []api.Member{b}, ""},
		{"preferred", "a", 1, []api.Member{b}, ""},
		{"preferred", "b", 2, []api.Member{b, c}, "fewer than 2 standbys"},
		{"required", "b", 1, []api.Member{b}, "only once another standby"},
	} {
		s := api.Status{Primary: "a", Mode: x.mode, K: x.k, Members: x.standbys}
		for _, m := range x.standbys {
			s.S = append(s.S, m.Node)
		}
		if got := lastStandbyWarning(s, x.target); !strings.Contains(got, x.want) || (got == "") != (x.want == "") {
			t.Errorf("%+v: got %q", x, got)
		}
	}
}
