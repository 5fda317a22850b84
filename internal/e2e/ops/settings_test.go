package ops

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// expectOutput runs a command that must exit with code and print text.
func expectOutput(t *testing.T, n *clustertest.Node, code int, text string, args ...string) string {
	t.Helper()
	r := n.Run(args...)
	t.Logf("%q: %s", args, r)
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, text) {
		t.Errorf("want exit code %d and %q", code, text)
	}
	return r.Stdout + r.Stderr
}

func expectSetting(t *testing.T, name, want string, nodes ...*clustertest.Node) {
	t.Helper()
	for _, n := range nodes {
		if got := n.Exec("postgres", "SHOW "+name); got != want {
			t.Errorf("%s on %s is %q, want %q", name, n.Name, got, want)
		}
	}
}

// setLocally adds a line to the settings in the node.yaml of a cluster created with --memory.
func setLocally(n *clustertest.Node, line string) {
	n.EditConfig(strings.NewReplacer("    work_mem:", "    "+line+"\n    work_mem:").Replace)
}

var withMemory = clustertest.Options{InitFlags: []string{"--memory", "256MB"}}

func TestConfigSetAndRollingRestart(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, withMemory)
	b := c.Node("b")
	expectSetting(t, "shared_buffers", "64MB", c.Nodes...)
	expectOutput(t, b, 1, "on a, b, c: invalid value", "config", "set", "work_mem=x")
	expectOutput(t, b, 1, "power cut", "config", "set", "fsync=off")
	const pending = "pending restart for max_connections, shared_buffers on a, b, c"
	expectOutput(t, b, 0, pending, "config", "set", "work_mem=9MB", "max_connections=120", "shared_buffers=32MB")
	expectSetting(t, "work_mem", "9MB", c.Nodes...)
	expectOutput(t, b, 0, pending, "status")

	c.AwaitHealthy()
	load := c.StartLoad()
	expectOutput(t, b, 0, "Switching over", "restart", "--rolling")
	load.Verify()
	expectSetting(t, "max_connections", "120", c.Nodes...)
	expectOutput(t, b, 0, "No restart is pending", "restart", "--rolling", "--pending")
}

func TestEditedRules(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: []string{"--hba", "host all all all scram-sha-256"}})
	a := c.Node("a")
	a.EditConfig(strings.NewReplacer("scram-sha-256", "ldap ldapserver=127.0.0.1 ldapbasedn=o=x ldapport=none").Replace)
	expectOutput(t, a, 4, "invalid LDAP port", "node", "--check")
	a.EditConfig(strings.NewReplacer("ldapport=none", "ldapport=1").Replace)
	expectOutput(t, a, 0, "Checks passed", "node", "--check")
	a.MustRun("config", "set", "--hba", "host all app all md5")
	expectOutput(t, a, 0, "with --first:\n    host all app all md5", "config", "set", "--hba", "host all app all reject")
	pending := func(s api.Status) bool { return strings.Contains(strings.Join(s.Warnings, ""), "not in force") }
	c.Await("a warning about the edit", pending)
	expectOutput(t, a, 0, "A restart does not apply them", "restart", "--rolling", "--pending")
	a.MustRun("config", "reload")
	c.Await("the end of the warning", func(s api.Status) bool { return !pending(s) })

	a.EditConfig(strings.NewReplacer("mode: preferred", "mode: preferred\nreplay: {max_delay: 7s}").Replace)
	c.Await("a warning about another section", pending)
	a.MustRun("config", "reload")

	last := "ldapport=1"
	for _, x := range []struct{ typo, want string }{
		{"ldapbindpassword=S3cret", "no option"}, {"ldapbindpasswd=my S3cret", "without ="}, {`ldapbindpasswd=S3cret" x: [`, "(hidden)"},
	} {
		a.EditConfig(strings.NewReplacer(last, x.typo).Replace)
		c.Await(x.want, func(s api.Status) bool { return strings.Contains(s.PrimaryAlarm("config-invalid"), x.want) })
		last = x.typo
		if strings.Contains(fileText(t, a.LogFile())+a.Run("status").Stdout, "S3cret") {
			t.Fatalf("%s: the log or status has the password", x.typo)
		}
	}
}

func TestTypoInNodeFile(t *testing.T) {
	testenv.SkipUnlessLong(t)
	var pings atomic.Int64
	uptime := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { pings.Add(1) }))
	defer uptime.Close()
	c := clustertest.Start(t, clustertest.Options{InitFlags: []string{"--archive", "file://" + t.TempDir()}})
	a, b := c.Node("a"), c.Node("b")
	a.EditConfig(strings.NewReplacer("mode: preferred", "mode: required\nnotify: {ping: '"+uptime.URL+"'}").Replace)
	expectOutput(t, a, 0, "Not applied: mode.", "config", "reload")
	expectOutput(t, a, 4, "already the primary", "switchover", "a")
	for _, n := range []*clustertest.Node{b, a} {
		n.EditConfig(func(text string) string { return text + "typo: [\n" })
		c.Await("the typo", func(s api.Status) bool {
			return !s.FailoverReady && strings.HasPrefix(s.FailoverReason, n.Name+" could not restart")
		})
	}
	before := pings.Load()
	c.Await("a ping", func(api.Status) bool { a.Run("notify", "test"); return pings.Load() > before+1 })
	expectOutput(t, a, 1, "node.yaml", "config", "reload")
	if out := expectOutput(t, a, 0, "Switched over to c", "node", "stop"); !strings.Contains(out, "will not start again") {
		t.Error("node stop did not warn")
	}
	expectOutput(t, a, 1, "node.yaml", "status")
}

func TestWrongValueThatOnlyAStartReads(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}})
	a := c.Node("a")
	var good string
	a.EditConfig(func(text string) string { good = text; return text })
	for _, key := range []string{"identity", "cluster", "state", "postgres.data"} {
		line := regexp.MustCompile(`(?m)^( *` + strings.TrimPrefix(key, "postgres.") + `: \S+)`)
		a.EditConfig(func(string) string { return line.ReplaceAllString(good, "${1}x") })
		c.Await("a warning about "+key, func(s api.Status) bool { return strings.Contains(s.PrimaryAlarm("config-invalid"), " "+key+": ") })
		expectOutput(t, a, 1, " "+key+": ", "config", "reload")
	}
	expectOutput(t, a, 4, "stop the node", "node", "--check")
	a.MustRun("node", "stop")
	if _, err := os.Stat(filepath.Join(a.DataDir(), "postmaster.pid")); err == nil {
		t.Fatal("node stop left Postgres running")
	}
	if err := os.Rename(a.DataDir(), a.DataDir()+"x"); err != nil {
		t.Fatal(err)
	}
	a.Start()
	c.Await("the moved directory", func(s api.Status) bool { return s.Writes().Answer == api.Yes && s.PrimaryAlarm("config-invalid") == "" })

	a.EditConfig(strings.NewReplacer("profile: ", "timing: {degrade: 11s}\nprofile: ").Replace)
	c.Await("a valid edit", func(s api.Status) bool {
		return strings.Contains(strings.Join(s.Warnings, "\n"), "restart of its agent: timing") && s.PrimaryAlarm("config-invalid") == ""
	})

	a.EditConfig(strings.NewReplacer("- name: a\n", "- name: a\n    priority: 5\n").Replace)
	c.Await("an edit of members", func(s api.Status) bool {
		return regexp.MustCompile(`restart of its agent: (timing, )?members`).MatchString(strings.Join(s.Warnings, "\n"))
	})

	a.EditConfig(strings.NewReplacer(a.RunDir(), a.RunDir()+"x").Replace)
	expectOutput(t, a, 2, " run: ", "node", "stop")

	a.StopAgent() // now nobody knows the configuration in force
	a.EditConfig(func(string) string { return good })
	expectOutput(t, a, 4, "still runs in "+a.DataDir()+"x", "node", "--check")
	expectOutput(t, a, 2, "still runs in "+a.DataDir()+"x", "node", "stop")
	a.EditConfig(strings.NewReplacer(a.DataDir(), a.DataDir()+"x").Replace)
	a.MustRun("node", "stop")
}

func TestAgentRestartsWithAnotherPostgresPort(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{})
	b := c.Node("b")
	port := regexp.MustCompile(`(postgres: "?` + regexp.QuoteMeta(b.Host) + `):\d+`)
	for _, n := range []*clustertest.Node{b, c.Node("c"), c.Node("a")} {
		n.EditConfig(func(text string) string { return port.ReplaceAllString(text, "$1:15499") })
		n.StopAgent()
		n.Start()
		c.Await("the agent", func(s api.Status) bool { _, err := n.Status(); return err == nil && s.Open })
	}
	if c.AwaitHealthy().Primary != "b" {
		b.MustRun("switchover", "b")
	}
	c.AwaitHealthy()
}

func TestTypoOnAWitness(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}})
	w := c.Node("w")
	w.EditConfig(func(text string) string { return text + "notify: {webhook: 'http://127.0.0.1:1/'}\n" })
	c.Await("the edit", func(s api.Status) bool { return s.FailoverReady && len(s.PendingReload) == 1 })
	expectOutput(t, c.Node("a"), 1, "node.yaml on w has changes", "notify", "test")
	w.EditConfig(strings.NewReplacer("webhook:", "webhok:").Replace)
	c.Await("the typo", func(s api.Status) bool { return strings.HasPrefix(s.FailoverReason, "w could not restart") })
	expectOutput(t, w, 0, "correct this before", "node", "stop")
}

func TestAgentRestartsWithRefusedRule(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"},
		InitFlags: []string{"--hba", "host all analyst all reject", "--hba", "host all all all scram-sha-256", "--hba", "local all all peer"}})
	a := c.Node("a")
	restartWith := func(from, to string) {
		a.EditConfig(strings.NewReplacer(from, to).Replace)
		a.StopAgent()
		a.Start()
	}
	invalid := func(s api.Status) bool {
		return strings.Contains(s.PrimaryAlarm("config-invalid"), "invalid LDAP port")
	}
	const method = "SELECT auth_method FROM pg_hba_file_rules WHERE user_name = '{analyst}'"
	restartWith("analyst all reject", "analyst all ldap ldapserver=127.0.0.1 ldapbasedn=o=x ldapport=none")
	c.Await("a warning, and writes", func(s api.Status) bool { return invalid(s) && s.Writes().Answer == api.Yes })
	expectOutput(t, a, 1, "invalid LDAP port", "config", "reload")
	a.MustRun("restart")
	if got := a.Exec("postgres", method); got != "reject" {
		t.Errorf("the method in force is %q", got)
	}

	restartWith("ldapport=none", "ldapport=1")
	c.Await("the corrected rule", func(s api.Status) bool {
		got, _ := a.Query("postgres", method)
		return len(got) == 1 && got[0] == "ldap" && !invalid(s) && s.Writes().Answer == api.Yes
	})
}

func TestConfigValidation(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}})
	a := c.Node("a")
	for text, args := range map[string][]string{
		"unrecognized":                    {"include=/dev/null"},
		"shared_preload_libraries names":  {"shared_preload_libraries=missing"},
		"session_preload_libraries names": {"session_preload_libraries=missing"},
		"start: could not load":           {"shared_preload_libraries=/dev/null"},
		"nobody could log in":             {"session_preload_libraries=/dev/null"},
		"cipher":                          {"ssl_ciphers=none"},
		"extension rejects":               {"shared_preload_libraries=plpgsql", "plpgsql.variable_conflict=x"},
		"=***: ":                          {"--hba", "host all all 127.0.0.1/32 ldap ldapbasedn=o=x ldapport=none ldapbindpasswd=test-only"},
		"without a password":              {"--hba", "host all all all trust"},
	} {
		expectOutput(t, a, 1, text, append([]string{"config", "set"}, args...)...)
	}
	expectOutput(t, a, 0, "not applied", "config", "set", "--dry-run", "work_mem=9MB")
	expectOutput(t, a, 0, `"settings": {}`, "config", "list", "--json")

	const awkward = `it's \ "#ü" `
	expectOutput(t, a, 0, "pending restart for max_files_per_process on", "config", "set", "app.note="+awkward, "max_files_per_process=900")
	expectSetting(t, "app.note", awkward, a)
	if out := a.MustRun("config", "unset", "max_files_per_process"); strings.Contains(out, "pending") {
		t.Errorf("a reverted change is still pending: %s", out)
	}
	expectOutput(t, a, 0, "in place", "restart", "--rolling")
}

func TestConfigReachesEveryMember(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, withMemory)
	a, b, down := c.Node("a"), c.Node("b"), c.Node("c")
	down.Kill()

	setLocally(b, "dynamic_library_path: "+b.EtcDir()) // b alone lacks the libraries
	b.MustRun("config", "reload")
	expectOutput(t, a, 1, "on b: shared_preload_libraries names", "config", "set", "shared_preload_libraries=plpgsql")

	const rule = "hostssl app app all reject"
	expectOutput(t, a, 0, "c: unreachable", "config", "set", "work_mem=9MB", "--hba", rule)
	expectOutput(t, a, 4, "c is unreachable", "restart", "--rolling", "--timeout=1s")
	wipeHost(t, down)
	down.Start()
	c.AwaitHealthy()
	expectSetting(t, "work_mem", "9MB", c.Nodes...)
	expectLogins := func(want string) {
		t.Helper()
		for _, n := range c.Nodes {
			conn, err := pgconn.Connect(t.Context(), n.AppDSN())
			if err == nil {
				err = conn.Close(t.Context())
			}
			if !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("login on %s: got %v, want %s", n.Name, err, want)
			}
		}
	}
	expectLogins("pg_hba.conf rejects")

	b.StopAgent()
	b.Start()
	c.AwaitHealthy()
	log, _ := os.ReadFile(filepath.Join(b.StateDir(), "postgres.log"))
	if n := strings.Count(string(log), `"work_mem" changed`); n != 1 {
		t.Errorf("work_mem changed %d times: an agent restart must not revert it", n)
	}

	b.Exec("postgres", "ALTER SYSTEM SET work_mem = '7MB'")
	expectOutput(t, a, 0, "ALTER SYSTEM overrides the cluster-wide work_mem on b", "config", "list")
	expectOutput(t, b, 0, "9MB -> (unset)", "config", "unset", "work_mem", "--hba", rule)
	expectSetting(t, "work_mem", "4MB", a, down)
	expectSetting(t, "work_mem", "7MB", b)
	expectLogins("<nil>")
}
