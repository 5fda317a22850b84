package servers

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/node/logs"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/sshtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// session is a program whose output a test reads while it runs.
type session struct {
	*exec.Cmd
	stdin io.WriteCloser
	lines *bufio.Scanner
}

func startSession(t *testing.T, dir string, args ...string) *session {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	s := &session{Cmd: exec.CommandContext(ctx, args[0], args[1:]...)}
	s.Dir, s.Env = dir, append(os.Environ(), "TZ=Asia/Tokyo")
	stdout, err := s.StdoutPipe()
	must(t, err)
	s.Stderr, s.lines = s.Stdout, bufio.NewScanner(stdout)
	s.stdin, err = s.StdinPipe()
	must(t, err)
	must(t, s.Start())
	return s
}

// await returns the next line that contains want.
func (s *session) await(t *testing.T, want string) string {
	t.Helper()
	var seen []string
	for s.lines.Scan() {
		if strings.Contains(s.lines.Text(), want) {
			return s.lines.Text()
		}
		seen = append(seen, s.lines.Text())
	}
	t.Fatalf("%q ended without %q:\n%s", s.Args, want, strings.Join(seen, "\n"))
	return ""
}

func (s *session) send(t *testing.T, text string) {
	t.Helper()
	_, err := io.WriteString(s.stdin, text)
	must(t, err)
}

func (s *session) ends(t *testing.T, code int) {
	t.Helper()
	for s.lines.Scan() {
		t.Log(s.lines.Text())
	}
	_ = s.Wait()
	if got := s.ProcessState.ExitCode(); got != code {
		t.Errorf("%q: exit code %d, want %d", s.Args, got, code)
	}
}

func writeKey(t *testing.T, file, secret string) string {
	must(t, os.WriteFile(file, []byte("[default]\naws_access_key_id="+s3test.AccessKey+"\naws_secret_access_key="+secret+"\n"), 0o600))
	return file
}

// restartS3 replaces the store's only key.
const restartS3 = `mkdir -p /mnt/disk/s3/backups
systemctl stop s3 2>/dev/null || true
systemd-run -q --collect --unit s3 -E "ROOT_ACCESS_KEY=$1" -E "ROOT_SECRET_KEY=$2" /var/tmp/versitygw --port :9000 --quiet ${3:-} posix /mnt/disk/s3`

func TestOperateFromAWorkstation(t *testing.T) {
	testenv.SkipUnlessLong(t)
	network := sshtest.NewDebian(t)
	s := network.Servers(t, "", "a", "b", "c", "d", "web")
	store := s[4] // also the application's host
	must(t, store.SSH.Upload(t.Context(), s3test.Program(t), "/var/tmp/versitygw", 0o755))
	store.Shell(t, restartS3, s3test.AccessKey, s3test.SecretKey)
	const keyFile = "/etc/holdfast/orders/s3-credentials"
	dir := initCluster(t, s[:3], "--archive", "s3://backups/pg", "--archive-endpoint", "http://"+store.Addr+":9000", "--archive-credentials-file", keyFile)
	writeKey(t, dir+"/s3-credentials", s3test.SecretKey)
	first := deploy(t, dir, "--ssh-config", network.Config, "--proxy", "web", "--containers")
	primary := named(s, first.Primary)
	stale := t.TempDir() + "/colleague"
	must(t, exec.CommandContext(t.Context(), "cp", "-a", dir, stale).Run())
	standby := s[slices.IndexFunc(s, func(h *sshtest.Server) bool { return h != primary })]

	t.Run("commands", func(t *testing.T) { testCommands(t, dir, primary, standby) })
	t.Run("logs", func(t *testing.T) { testLogs(t, dir) })
	t.Run("proxy", func(t *testing.T) { testProxyHost(t, dir, store) })
	t.Run("containers", func(t *testing.T) { testContainers(t, store, standby, first.PasswordFile) })

	redeploy := func(code int, args ...string) string {
		return holdfast(t, code, append([]string{"cluster", "deploy", dir}, args...)...)
	}
	contains(t, redeploy(4, "--keep-for", "2d"), "would delete", "--yes")
	newKey := writeKey(t, t.TempDir()+"/key", "the-second-secret")
	contains(t, redeploy(4, "--bucket-key", newKey), "no host was changed", "does not work")
	store.Shell(t, restartS3, s3test.AccessKey, "the-second-secret", "--readonly")
	contains(t, redeploy(4, "--bucket-key", newKey), "write an object")
	primary.Shell(t, `! grep -q second "$1"`, keyFile)
	store.Shell(t, restartS3, s3test.AccessKey, "the-second-secret")
	notify := t.TempDir() + "/notify.yaml"
	must(t, os.WriteFile(notify, []byte("notify: {command: [/bin/true, second]}\n"), 0o600))
	deploy(t, dir, "--bucket-key", newKey, "--keep-for", "90d", "--notify", notify)
	holdfast(t, 0, "config", "set", "--memory", "8GB", "--cluster", dir, "shared_buffers=128MB")
	holdfast(t, 0, "backup", "create", "--cluster", dir)

	// A colleague adds a member from the first day's directory, and the first directory lacks that member.
	holdfast(t, 0, "cluster", "join", stale, "--node", "d="+s[3].Addr)
	deploy(t, stale)
	for _, member := range s[:4] {
		contains(t, member.Shell(t, `holdfast config show; cat "$1" "${1%/*}/node.yaml"`, keyFile), "keep_for: 90d", "the-second-secret", "/bin/true")
	}
	eventually(t, "the memory settings on d", func(context.Context) bool {
		return holdfast(t, 0, "psql", "--cluster", dir, "--member", "d", "-Atc", "SHOW work_mem") == "8MB\n"
	})
	deploy(t, dir, "--keep-for", "30d", "--yes", "--forget-proxy", "web")
	contains(t, s[3].Shell(t, "holdfast config show"), "keep_for: 30d")

	must(t, primary.Off(t.Context()))
	awaitOutput(t, standby, `holdfast status --json | grep '^  "primary"' | grep -v '"`+primary.Name+`"' | grep -v '""'`, "primary")
	contains(t, holdfast(t, 0, "psql", "--cluster", dir, "-Atc", "SELECT 'up'"), "up")
	contains(t, redeploy(4, "--keep-for", "forever"), primary.Name+" would keep the former retention")
	contains(t, redeploy(4, "--notify", notify), primary.Name+" would keep sending")
}

func testCommands(t *testing.T, dir string, primary, standby *sshtest.Server) {
	program, local := testbin.Build(t), t.TempDir()
	on := func(code int, args ...string) string { return holdfast(t, code, append(args, "--cluster", dir)...) }
	inDir := startSession(t, dir, program, "backup", "list")
	inDir.await(t, " JST ")
	inDir.ends(t, 0)
	contains(t, on(1, "config", "reload"), "--member")
	contains(t, on(1, "status", "--member", "z"), `no member "z"`)
	contains(t, on(0, "config", "show", "--member", standby.Name), "node: "+standby.Name)
	contains(t, on(4, "cluster", "leave", standby.Name), "nothing was done")
	prompt := startSession(t, dir, program, "cluster", "leave", standby.Name)
	prompt.send(t, "no\n")
	prompt.ends(t, 4)

	const text = `it's "$HOME" ü`
	must(t, os.WriteFile(local+"/a b.sql", []byte("SELECT pg_is_in_recovery(), current_database(), current_user, :'v'"), 0o600))
	contains(t, on(0, "psql", "-At", "-v", "v="+text, "-f", local+"/a b.sql", "app"), "f|app|holdfast|"+text)
	contains(t, on(0, "psql", "--member", standby.Name, "-Atc", "SELECT pg_is_in_recovery()"), "t\n")
	contains(t, on(1, "psql", "-c", "SELECT 1/0"), "division by zero")
	contains(t, standby.Shell(t, "holdfast psql -c SELECT 2>&1 || true"), "is not the primary")
	contains(t, standby.Shell(t, "holdfast diagnose --for 1s"), "PostgreSQL")

	on(0, "indexes")
	on(0, "diagnose", "--for", "1s", "--html", local+"/report.html")
	export := startSession(t, local, program, "psql", "--cluster", dir, "-c", `\copy (SELECT 42) TO 'out.csv'`)
	export.ends(t, 0)
	contains(t, primary.Shell(t, "ls -d /run/holdfast-command-* 2>/dev/null || echo none"), "none")
	on(0, "proxy", "issue", "web", "--out", local+"/web.yaml")
	contains(t, on(4, "proxy", "issue", "other", "--out", local+"/web.yaml"), "exists")
	for file, want := range map[string]string{"report.html": "<html", "web.yaml": "token: hfp_", "out.csv": "42"} {
		data, err := os.ReadFile(local + "/" + file)
		must(t, err)
		contains(t, string(data), want)
	}

	// Ctrl-C reaches the command on the member, with a terminal and without.
	terminal := startSession(t, dir, "script", "-qec", remote.Quote(program, "psql", "-P", "pager=off"), "/dev/null")
	terminal.await(t, `Type "help"`)
	terminal.send(t, "SELECT pg_sleep(600);\n")
	awaitOutput(t, primary, `holdfast psql -Atc "SELECT wait_event FROM pg_stat_activity"`, "PgSleep")
	terminal.send(t, "\x03")
	terminal.await(t, "canceling statement")
	terminal.send(t, "SELECT 6 * 7000;\n")
	terminal.await(t, "42000")
	terminal.send(t, "\\q\n")
	terminal.ends(t, 0)
	page := startSession(t, dir, program, "status", "--web")
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, page.await(t, "http://"), nil)
	must(t, err)
	response, err := http.DefaultClient.Do(request)
	must(t, err)
	body, _ := io.ReadAll(response.Body)
	must(t, response.Body.Close())
	contains(t, string(body), "orders")
	must(t, page.Process.Signal(os.Interrupt))
	page.ends(t, 0)
	primary.Shell(t, `test -z "$(pgrep -f 'holdfast status --[w]eb')"; test -z "$(find /run -maxdepth 1 -name 'holdfast-c*')"`)
}

func testLogs(t *testing.T, dir string) {
	var entries []logs.Entry
	seen := map[string]bool{}
	for line := range strings.Lines(holdfast(t, 0, "logs", "--cluster", dir, "--json")) {
		var e logs.Entry
		must(t, json.Unmarshal([]byte(line), &e))
		entries, seen[e.Node+" "+e.Source] = append(entries, e), true
	}
	if len(seen) != 6 || !slices.IsSortedFunc(entries, func(a, b logs.Entry) int { return a.Time.Compare(b.Time) }) {
		t.Errorf("want both logs of three members in order, and got %v", seen)
	}
	follow := startSession(t, dir, testbin.Build(t), "logs", "--follow")
	follow.await(t, " agent ")
	holdfast(t, 1, "psql", "--cluster", dir, "-c", "SELECT a_new_message")
	follow.await(t, "a_new_message")
	holdfast(t, 0, "config", "reload", "--cluster", dir, "--member", "c")
	contains(t, follow.await(t, "configuration reloaded"), " c agent ")
	must(t, follow.Process.Signal(os.Interrupt))
	follow.ends(t, 0)
}
