package archtest

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// checkout has the real scripts/test-all and scripts/soak. The programs that they call only log
// their last argument, and fail if the file "fail" names it.
type checkout struct {
	t   *testing.T
	dir string
}

func newCheckout(t *testing.T) *checkout {
	c := &checkout{t, t.TempDir()}
	for _, name := range []string{"scripts/test-all", "scripts/soak"} {
		script, err := os.ReadFile("../../" + name)
		if err != nil {
			t.Fatal(err)
		}
		c.write(name, string(script))
	}
	const logger = "#!/bin/sh\nfor last; do :; done\necho $last$MAKEFLAGS$HOLDFAST_STORM >> ran\n! grep -qsxF -e $last fail\n"
	for _, name := range []string{"path/make", "scripts/test", "scripts/fuzz", "scripts/deps", "bin/holdfast"} {
		c.write(name, logger)
	}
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

// run runs a shell command, and returns its exit code, its output, and what the programs logged.
func (c *checkout) run(command string) (code int, out, ran string) {
	c.write("ran", "")
	cmd := exec.Command("sh", "-c", command)
	cmd.Dir, cmd.Env = c.dir, []string{"PATH=" + c.dir + "/path:" + os.Getenv("PATH")}
	printed, _ := cmd.CombinedOutput()
	logged, _ := os.ReadFile(filepath.Join(c.dir, "ran"))
	return cmd.ProcessState.ExitCode(), string(printed), strings.Join(strings.Fields(string(logged)), " ")
}

func TestTestAllCanFail(t *testing.T) {
	c := newCheckout(t)
	c.write("fail", "part-race\n")
	for command, want := range map[string]struct {
		code      int
		ran, text string
	}{
		"scripts/test-all sim typo":                          {2, "", "choose from"},
		"scripts/test-all race sim":                          {1, "part-race part-sim", "race     FAILED after"},
		"MAKEFLAGS=i HOLDFAST_STORM=1s scripts/test-all sim": {0, "part-sim", "sim      passed after"},
	} {
		if code, out, ran := c.run(command); code != want.code || ran != want.ran || !strings.Contains(out, want.text) {
			t.Errorf("%s: exit code %d, ran %q; want %+v:\n%s", command, code, ran, want, out)
		}
	}
	if code, out, ran := c.run("scripts/test-all"); code != 1 || !strings.HasSuffix(ran, " part-systemd") {
		t.Errorf("the whole gate: exit code %d, ran %q:\n%s", code, ran, out)
	}
}

// A soak of no length takes one turn.
func TestSoaksTakeEveryTurnInRotation(t *testing.T) {
	c := newCheckout(t)
	c.write("cmd/tool/a_test.go", "func TestA(t *testing.T) {}\nfunc FuzzA(f *testing.F) {}\n")
	c.write("internal/e2e/site/b_test.go", "func TestB(t *testing.T) {}\n")
	c.write("fail", "./internal/e2e/site\n")
	_, list, _ := c.run("scripts/soak --list")
	turns := strings.Split(strings.TrimSpace(list), "\n")
	const failing = "file internal/e2e/site/b_test.go"
	for _, want := range []string{failing, "package cmd/tool", "fuzz cmd/tool"} {
		if !slices.Contains(turns, want) {
			t.Fatalf("no turn %q in:\n%s", want, list)
		}
	}
	for _, turn := range append(turns, turns[0]) {
		code, out, _ := c.run("scripts/soak 0")
		if !strings.HasPrefix(out, "== "+turn+"\n") || (code != 0) != (turn == failing) {
			t.Fatalf("want the turn %q, got exit code %d:\n%s", turn, code, out)
		}
	}
	if code, out, _ := c.run("scripts/soak --turn " + failing); code != 1 {
		t.Errorf("one turn that fails: exit code %d:\n%s", code, out)
	}
}
