package e2e

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/manualtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// quickstart returns the shell blocks of the page's numbered section.
func quickstart(t *testing.T, number int) []string {
	t.Helper()
	return manualtest.Read(t, "quickstart.md").Scripts(fmt.Sprintf("%d. ", number))
}

// shell prepares a script that ends at its first error.
func (b *bench) shell(script string) (cmd *exec.Cmd, run func(want string)) {
	cmd, stdout, stderr := b.command()
	cmd.Path, cmd.Args = "/bin/bash", []string{"bash", "-eo", "pipefail", "-c", script}
	return cmd, func(want string) {
		b.t.Helper()
		if err := cmd.Run(); err != nil || !regexp.MustCompile(want).MatchString(stdout.String()) {
			b.t.Errorf("%s: %v, want %s:\n%s%s", script, err, want, stdout, stderr)
		}
	}
}

// undoScript is the quickstart's last section, with a branch that disturbs nobody.
func undoScript(t *testing.T, branchPort int) string {
	return fmt.Sprintf("export HOLDFAST_BRANCHES=%q\ntrap 'holdfast branch drop rescue' ERR\n", shortDir(t)) +
		strings.ReplaceAll(strings.Join(quickstart(t, 5), ""), "5500", strconv.Itoa(branchPort))
}

// undoDropTable runs that section against a running demo cluster.
func undoDropTable(t *testing.T, b *bench, branchPort int) {
	t.Helper()
	_, run := b.shell(fmt.Sprintf("holdfast() { %q \"$@\"; }\n", b.bin) + undoScript(t, branchPort))
	run("  1\n  2\n")
}

// TestQuickstart runs every command of the page. It leaves the machine as it is: apt-get only
// simulates, make hands over the binary under test, and the ports and directories are the test's.
func TestQuickstart(t *testing.T) {
	testenv.SkipUnlessLong(t)
	needPostgres(t)
	installed := shortDir(t)
	clone, err := filepath.Abs("../..")
	must(t, err)
	start := func(t *testing.T) (*bench, string) {
		b := newBench(t)
		b.deadline = 15 * time.Minute
		return b, fmt.Sprintf(`PATH=%q:$PATH
sudo() { "$@"; }
apt-get() { command apt-get --simulate "$@"; }
make() { command make -n -C %q "$@" && mkdir bin && cp %q bin/holdfast; }
`, installed, clone, b.bin)
	}
	b, prelude := start(t)
	_, run := b.shell(prelude + strings.ReplaceAll(quickstart(t, 1)[0], "/usr/local/bin", installed))
	run(`(?m)^holdfast \S+ \(go`)

	t.Run("demo", func(t *testing.T) {
		b, prelude := start(t)
		_, run := b.shell(prelude + quickstart(t, 2)[0])
		run(`(?s)holdfast cluster.* 0 of .*report\.html`)
	})
	t.Run("cluster", func(t *testing.T) {
		b, prelude := start(t)
		blocks, port := quickstart(t, 3), freePorts(t)
		first, _ := b.shell(fmt.Sprintf("%sexec %s --port %d", prelude, strings.TrimSpace(blocks[0]), port))
		first.Stdout = nil
		output, err := first.StdoutPipe()
		must(t, err)
		must(t, first.Start())
		defer func() {
			_ = first.Process.Signal(os.Interrupt)
			_, _ = io.Copy(io.Discard, output)
			if err := first.Wait(); err != nil {
				t.Errorf("the first terminal: %v\n%s", err, first.Stderr)
			}
		}()
		for lines := bufio.NewScanner(output); lines.Scan(); {
			if paste := strings.TrimSpace(lines.Text()); strings.HasPrefix(paste, "export HOLDFAST_CONFIG=") {
				_, second := b.shell(prelude + paste + "\n" + blocks[1] + quickstart(t, 4)[0] + undoScript(t, port+4))
				second(`(?s)sync standby.*sync standby.*Switched over.*  1\n  2\n.*Dropped branch.*  1\n  2\n`)
				return
			}
		}
		t.Error("the first terminal printed no line to paste")
	})
}
