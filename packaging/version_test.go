package packaging

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestChartAndChangelogHaveTheVersion(t *testing.T) {
	parts := regexp.MustCompile(`^(\d+\.\d+)\.\d+(-rc\.\d+)?$`).FindStringSubmatch(Version())
	if parts == nil {
		t.Fatalf("VERSION has %q: write it as 1.2.0 or 1.2.0-rc.1", Version())
	}
	for file, line := range map[string]string{ChartDir + "/Chart.yaml": "version: " + Version(), "../CHANGELOG.md": "## " + parts[1]} {
		text, err := os.ReadFile(file)
		if err != nil || !strings.Contains(string(text), "\n"+line+"\n") {
			t.Errorf("%s lacks the line %q: %v", file, line, err)
		}
	}
}

func TestVersionOfACheckout(t *testing.T) {
	dir := t.TempDir()
	script, _ := filepath.Abs("../scripts/version")
	for _, step := range []struct{ commands, want string }{
		{"mkdir packaging && echo 1.2.0-rc.1 >packaging/VERSION", `1\.2\.0-rc\.1`}, // a source archive
		{"git init -q && git add . && git commit -qm one", `1\.2\.0-rc\.1`},
		{"git commit -qm two --allow-empty", `1\.2\.0-rc\.1\+git\d{14}\.[0-9a-f]+`},
		{"echo 1.2.0 >packaging/VERSION", `1\.2\.0\+git\d{14}\.[0-9a-f]+\.dirty`},
		{"git commit -qam three", `1\.2\.0`},
		{"git commit -qm four --allow-empty && git clone -q --depth 1 file://$PWD shallow && cd shallow", `1\.2\.0\+git\d{14}\.[0-9a-f]+`},
		{"cd shallow && git tag v1.2.0", `1\.2\.0`},
	} {
		cmd := exec.Command("sh", "-ec", step.commands+` && "$0"`, script)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "GIT_CONFIG_GLOBAL=/dev/null", "GIT_AUTHOR_NAME=test", "GIT_COMMITTER_NAME=test", "EMAIL=test@example.com")
		out, err := cmd.CombinedOutput()
		if err != nil || !regexp.MustCompile("^"+step.want+"\n$").Match(out) {
			t.Errorf("after %s, the version is %q, want %s: %v", step.commands, out, step.want, err)
		}
	}
}
