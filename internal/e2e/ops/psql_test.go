package ops

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestPsqlLeavesTablesToTheApplication(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}})
	n, name := c.Primary(), `it's :a "shop"`
	n.MustRun("database", "create", name)
	rc := filepath.Join(t.TempDir(), "it's.rc")
	if err := os.WriteFile(rc, []byte(`\echo my own settings`), 0o600); err != nil {
		t.Fatal(err)
	}
	start := func(program string, args ...string) (cmd *exec.Cmd, in io.Writer, out *strings.Builder) {
		cmd, out = exec.CommandContext(t.Context(), program, args...), &strings.Builder{}
		cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), "HOLDFAST_CONFIG="+n.ConfigFile(), "PSQLRC="+rc, "PSQL_HISTORY=/dev/null"), out, out
		in, err := cmd.StdinPipe()
		if err := errors.Join(err, cmd.Start()); err != nil {
			t.Fatal(err)
		}
		return cmd, in, out
	}
	onTerminal := func(args ...string) (*exec.Cmd, io.Writer, *strings.Builder) {
		return start("script", "-qec", "exec "+remote.Quote(append([]string{n.Binary, "psql", "-n", "-P", "pager=off"}, args...)...), "/dev/null")
	}
	awaitSleepers := func(count string) {
		c.Eventually(count+" sleeping sessions", func() error {
			if got := n.Exec("postgres", "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"); got != count {
				return errors.New(got)
			}
			return nil
		})
	}
	const warning = "cannot read the new table"

	session, keys, out := onTerminal(name)
	_, _ = io.WriteString(keys, "CREATE TABLE typed ();\nSELECT pg_sleep(600);\n")
	awaitSleepers("1")
	_, _ = io.WriteString(keys, "\x03")
	awaitSleepers("0")
	_, _ = io.WriteString(keys, "RESET ROLE;\nCREATE TABLE reset ();\n\\q\n")
	err := session.Wait()
	for _, text := range []string{"This session acts as", "my own settings", warning + " public.reset"} {
		if err != nil || !strings.Contains(out.String(), text) {
			t.Errorf("want %q in the session, which ended with %v:\n%s", text, err, out)
		}
	}
	t.Log(out)

	session, _, out = onTerminal(name, "-Atc", "CREATE TABLE command ()")
	if err := session.Wait(); err != nil || strings.Contains(out.String(), "acts as") {
		t.Errorf("a command on a terminal: %v\n%s", err, out)
	}
	owners := n.MustRun("psql", name, "-XAtc", "SELECT string_agg(concat(tablename, ' ', tableowner), ', ' ORDER BY tablename) FROM pg_tables WHERE schemaname = 'public'")
	if want := "command holdfast, reset holdfast, typed " + name + "\n"; owners != want {
		t.Errorf("the owners are %s, want %s", owners, want)
	}

	r := n.Run("psql", name, "-c", "CREATE TABLE hidden (id serial); CREATE TABLE shared (); GRANT SELECT ON shared TO PUBLIC; CREATE EXTENSION pg_buffercache", "-c", "SELECT 1/0")
	_, fix, _ := strings.Cut(r.Stderr, "run there: ")
	if r.Code != 1 || strings.Count(r.Stderr, warning) != 1 || !strings.Contains(fix, "public.hidden") {
		t.Fatalf("a script: %s", r)
	}
	if r := n.Run("psql", name, "-c", fix); r.Code != 0 || r.Stderr != "" {
		t.Errorf("the advice: %s", r)
	}

	// Without a terminal, --cluster sends the signal to holdfast alone.
	session, _, out = start(n.Binary, "psql", "-c", "SELECT pg_sleep(600)")
	awaitSleepers("1")
	_ = session.Process.Signal(syscall.SIGINT)
	_ = session.Wait() // it fails
	if session.ProcessState.ExitCode() != 1 || !strings.Contains(out.String(), "canceling statement") {
		t.Errorf("an interrupted script: %s\n%s", session.ProcessState, out)
	}
}
