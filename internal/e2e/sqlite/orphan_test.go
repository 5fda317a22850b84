package sqlite

import (
	"bufio"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// idleShell starts sqlite3, which opens the file but runs no query. run returns the output of one line.
func (h *host) idleShell() (run func(string) string, quit func()) {
	cmd := exec.CommandContext(h.Context(), testenv.Program(h, "sqlite3"), h.db)
	in, err := cmd.StdinPipe()
	h.check(err)
	out, err := cmd.StdoutPipe()
	h.check(err)
	cmd.Stderr = cmd.Stdout
	h.check(cmd.Start())
	quit = func() { _ = in.Close(); _ = cmd.Wait() }
	h.Cleanup(quit)
	lines := bufio.NewScanner(out)
	run = func(line string) (output string) {
		fmt.Fprintf(in, "%s\n.print end\n", line)
		for lines.Scan() && lines.Text() != "end" {
			output += lines.Text()
		}
		return output
	}
	run(".timeout 100")
	return run, quit
}

func (h *host) orphanLinks() (count int) {
	_ = filepath.WalkDir(filepath.Dir(h.db), func(_ string, e fs.DirEntry, err error) error {
		if err == nil && strings.HasPrefix(e.Name(), "orphan-") {
			count++
		}
		return nil
	})
	return count
}

// SQLite would combine the old file's pages with the WAL of the file that has its path now.
func TestIdleConnectionToAnOldFile(t *testing.T) {
	for name, c := range map[string]struct {
		files   []string
		orphan  func(f *fleet, a, b *host) (*host, func(string) string, func())
		kept    string
		restart bool
	}{
		"deploy":                {fourFiles[:1], idleThroughADeploy, ".replicated", false},
		"directory and restart": {fourFiles[:2], idleThroughADeploy, ".replicated", true},
		"beside a used console": {fourFiles[:1], idleBesideAConsole, ".replicated", false},
		"write to a standby":    {fourFiles[:1], idleAfterAStrayWrite, ".modified", false},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "deploy" {
				testenv.SkipUnlessLong(t)
			}
			f := onDirectory(t).fleet(c.files...)
			f.command = func(*host) string { return "sleep 600" }
			a, b := f.add().insert("a"), f.add()
			f.launch(a).healthy()
			f.launch(b)
			f.ready()
			standby, shell, quit := c.orphan(f, a, b)
			primary := f.primary(standby).insert("b")
			standby.receives("b")
			if c.restart {
				standby.stop()
				f.launch(standby).healthy()
			}
			f.ready()
			primary.stop()
			f.primary(primary).healthy()

			if got := shell("INSERT INTO t (value) VALUES ('stale');"); !strings.Contains(got, "database is locked") {
				t.Errorf("the idle connection got %q", got)
			}
			standby.has("a b ")
			if rows := standby.kept(c.kept).rows(); !strings.HasPrefix(rows, "a ") {
				t.Errorf("the kept file has %q", rows)
			}
			quit()
			f.await("the removal of the link", func() bool { return standby.orphanLinks() == 0 })
		})
	}
}

func idleThroughADeploy(f *fleet, a, _ *host) (*host, func(string) string, func()) {
	shell, quit := a.idleShell()
	a.stop()
	f.primary(a)
	f.launch(a).healthy()
	return a, shell, quit
}

func idleBesideAConsole(f *fleet, a, b *host) (*host, func(string) string, func()) {
	used, quitUsed := a.idleShell()
	used("SELECT count(*) FROM t;")
	_, shell, quit := idleThroughADeploy(f, a, b)
	return a, shell, func() { quitUsed(); quit() }
}

func idleAfterAStrayWrite(_ *fleet, _, b *host) (*host, func(string) string, func()) {
	shell, quit := b.idleShell()
	shell("INSERT INTO t (value) VALUES ('stray');")
	b.logged("kept old file")
	return b, shell, quit
}

// That is the state after a crash in the middle of setting the file aside.
func TestLinkToTheCurrentFileLocksNothing(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a := onDirectory(t).host().insert("a")
	a.replicate().healthy().stop()
	shell, _ := a.idleShell()
	a.check(os.Link(a.db, filepath.Join(a.db+"-holdfast", "orphan-1")))
	a.replicate().healthy()
	if got := shell("INSERT INTO t (value) VALUES ('b');"); got != "" || a.orphanLinks() != 0 {
		t.Errorf("the connection got %q, and %d links are left", got, a.orphanLinks())
	}
	a.has("a b ")
}
