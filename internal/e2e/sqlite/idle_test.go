package sqlite

import (
	"bufio"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// shell is an interactive program. It returns the output of one line.
type shell func(line string) string

// startShell starts a program that reads lines. It must answer printEnd with the line "end".
func (s *site) startShell(cmd *exec.Cmd, printEnd string) shell {
	in, err := cmd.StdinPipe()
	s.check(err)
	out, err := cmd.StdoutPipe()
	s.check(err)
	cmd.Stderr = cmd.Stdout
	s.check(cmd.Start())
	s.Cleanup(func() { _ = in.Close(); _ = cmd.Wait() })
	lines := bufio.NewScanner(out)
	return func(line string) (output string) {
		fmt.Fprintf(in, "%s\n%s\n", line, printEnd)
		for lines.Scan() && lines.Text() != "end" {
			output += lines.Text()
		}
		return output
	}
}

func (h *host) sqlite3(args ...string) *exec.Cmd {
	return exec.CommandContext(h.Context(), testenv.Program(h, "sqlite3"), append([]string{"-cmd", ".timeout 5000", h.db}, args...)...)
}

// idleShell starts sqlite3, which opens the file but runs no query.
func (h *host) idleShell() shell {
	run := h.startShell(h.sqlite3(), ".print end")
	run("")
	return run
}

func (h *host) shellAnswers(run shell, line, text string) {
	h.Helper()
	got := run(line)
	if !strings.Contains(got, text) {
		h.Fatalf("%s gave %q, want %q", line, got, text)
	}
}

const (
	selectRows  = "SELECT group_concat(value, ' ') FROM t;"
	insertStale = "INSERT INTO t (value) VALUES ('stale');"
)

// A connection that has run no query holds no lock, so holdfast cannot see it. If its file were
// replaced, SQLite would combine the old file's pages with the WAL of the new one.
func TestIdleConnection(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, c := range map[string]struct {
		files   []string
		idle    func(f *fleet, a, b *host) (standby *host, first, second shell)
		restart bool
	}{
		"deploy":                {fourFiles[:1], idleThroughADeploy, false},
		"directory and restart": {fourFiles[:2], idleThroughADeploy, true},
		"beside a used console": {fourFiles[:1], idleBesideAConsole, false},
		"modified standby":      {fourFiles[:1], idleOnAModifiedStandby, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := onDirectory(t).fleet(c.files...)
			f.command = func(*host) string { return "sleep 600" }
			a, b := f.add().insert("a"), f.add()
			f.launch(a).healthy()
			f.launch(b)
			f.ready()
			standby, first, second := c.idle(f, a, b)
			primary := f.primary(standby).insert("b")
			standby.receives("b")
			if c.restart {
				standby.stop()
				f.launch(standby).healthy()
			}
			standby.shellAnswers(first, insertStale, readonlyError)
			standby.shellAnswers(first, selectRows, "a b")

			f.ready()
			primary.stop()
			f.primary(primary).healthy().has("a b ")
			standby.shellAnswers(second, selectRows, "a b")
			want := "a b late "
			answer := second("INSERT INTO t (value) VALUES ('late');")
			if strings.Contains(answer, readonlyError) { // SQLite may read the header when it opens the file
				want = "a b "
			}
			standby.has(want)
			standby.stop()
			f.restoredFiles().has(want)
		})
	}
}

func idleThroughADeploy(f *fleet, a, _ *host) (standby *host, first, second shell) {
	first, second = a.idleShell(), a.idleShell()
	a.stop()
	f.primary(a)
	return f.launch(a).healthy().keepsNothing(), first, second
}

func idleBesideAConsole(f *fleet, a, b *host) (standby *host, first, second shell) {
	a.shellAnswers(a.idleShell(), selectRows, "a")
	return idleThroughADeploy(f, a, b)
}

func idleOnAModifiedStandby(f *fleet, _, b *host) (standby *host, first, second shell) {
	first, second = b.idleShell(), b.idleShell()
	b.tamper("stray").logged("was modified")
	f.await("the repair", func() bool { return b.rows() == "a " })
	b.kept(".modified").has("a stray ")
	return b, first, second
}
