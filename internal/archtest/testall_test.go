package archtest

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// checkout is a git repository with the real scripts/test-all. Its parts only log their names,
// and then run the shell commands in the file `bin/act-PART`, if there is one.
type checkout struct {
	t   *testing.T
	dir string
}

func newCheckout(t *testing.T) *checkout {
	c := &checkout{t, t.TempDir()}
	script, err := os.ReadFile("../../scripts/test-all")
	if err != nil {
		t.Fatal(err)
	}
	const act = "echo $2 >> bin/ran; [ ! -e bin/act-$2 ] || . bin/act-$2\n"
	c.write("scripts/test-all", string(script))
	c.write("scripts/test", "#!/bin/sh\n[ $1 != --parts ] || exec echo upgrade\nset -- - $1\n"+act)
	c.write("path/make", "#!/bin/sh\n[ $2 != deps-long ] || exit 0\n"+act)
	c.write("path/micromamba", "#!/bin/sh\n")
	c.write(".gitignore", "bin\n.test-results\n")
	c.expect("git init -q && git add . && git commit -qm one", 0, "")
	return c
}

func (c *checkout) write(name, text string) {
	path := filepath.Join(c.dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		c.t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
		c.t.Fatal(err)
	}
}

// expect runs a shell command, and checks its exit code, the parts that ran and its output.
func (c *checkout) expect(command string, code int, parts string, texts ...string) {
	c.t.Helper()
	c.write("bin/ran", "")
	cmd := exec.Command("sh", "-c", command)
	cmd.Dir, cmd.Env = c.dir, []string{"PATH=" + c.dir + "/path:" + os.Getenv("PATH"), "HOME=" + c.dir, "GOTELEMETRY=off", "XDG_CONFIG_HOME=/dev/null",
		"GIT_AUTHOR_NAME=test", "GIT_COMMITTER_NAME=test", "EMAIL=test@example.com"}
	out, _ := cmd.CombinedOutput()
	ran, _ := os.ReadFile(filepath.Join(c.dir, "bin/ran"))
	if got := strings.Join(strings.Fields(string(ran)), " "); cmd.ProcessState.ExitCode() != code || got != parts ||
		slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(string(out), text) }) {
		c.t.Fatalf("%s: exit code %d and parts %q; want %d, %q and %q in:\n%s", command, cmd.ProcessState.ExitCode(), got, code, parts, texts, out)
	}
}

const allParts = "test cross sim race upgrade test-vm test-kubernetes"

func TestTestAllIsFinishedInPieces(t *testing.T) {
	c := newCheckout(t)
	c.expect("scripts/test-all upgrade typo", 2, "", "choose from")
	c.expect("scripts/test-all upgrade sim", 0, "upgrade sim", "5 of 7 parts are left")
	c.write("bin/act-race", "exit 1")
	c.expect("scripts/test-all", 1, "test cross race test-vm test-kubernetes", "FAILED: see", "1 of 7")
	c.write("bin/act-race", "echo garage >> $EXCUSED_FILE")
	c.expect("OPTIONAL=garage scripts/test-all", 0, "race", "passed without garage", "All 7 parts")
	c.expect("scripts/test-all --status", 1, "", "it ran without garage")
	c.write("bin/act-race", "")
	c.expect("scripts/test-all", 0, "race", "All 7 parts")

	c.write("bin/act-sim", "exit 1")
	c.expect("scripts/test-all sim", 1, "sim", "1 of 7")
	c.write("bin/act-sim", "")
	c.expect("git commit -q --allow-empty -m two && scripts/test-all", 0, allParts)
}

func TestTestAllRecordsOnlyWhatTheCommitPassed(t *testing.T) {
	c := newCheckout(t)
	c.expect("HOLDFAST_MINUTES=1 scripts/test-all sim", 0, "sim", "not recorded: HOLDFAST_MINUTES is set")
	c.expect("GOFLAGS=-count=0 scripts/test-all sim", 0, "sim", "not recorded: GOFLAGS")
	c.expect("echo hidden.go > .git/info/exclude && touch hidden.go && scripts/test-all", 2, "", "uncommitted changes")
	c.expect("rm hidden.go && GOFLAGS='-trimpath -run=One' scripts/test-all sim", 0, "sim", "not recorded: GOFLAGS")
	c.write("bin/act-sim", `test -z "$MAKEFLAGS"`)
	c.expect("MAKEFLAGS=i scripts/test-all sim", 0, "sim")
	c.write("bin/act-sim", "sleep 0.05; touch .gitignore") // file times are as coarse as the kernel's tick
	c.expect("scripts/test-all sim", 0, "sim", "not recorded: .gitignore changed during the run")
	c.write("bin/act-sim", "sleep 0.05; touch scripts/gone.go; rm scripts/gone.go")
	c.expect("scripts/test-all sim", 0, "sim", "not recorded: scripts changed during the run")
	c.write("bin/act-sim", "sleep 0.05; git checkout -q --detach")
	c.expect("scripts/test-all sim", 0, "sim", "HEAD changed during the run")
	c.expect("git update-index --assume-unchanged .gitignore && echo x >> .gitignore && scripts/test-all", 2, "", "uncommitted changes")
	c.expect("git update-index --no-assume-unchanged .gitignore && git checkout -q .gitignore && git config status.showUntrackedFiles no", 0, "")
	c.write("bin/act-sim", "touch new.go")
	c.expect("scripts/test-all sim", 0, "sim", "not recorded: there are uncommitted changes")
	c.expect("scripts/test-all", 2, "", "uncommitted changes")
	c.expect("rm new.go bin/act-sim && scripts/test-all", 0, allParts)
	c.expect("touch new.go && scripts/test-all --status", 1, "", "uncommitted changes")
}
