package ops

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

const monitoringDir = "../../../packaging/monitoring/"

func fileText(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func writeText(t *testing.T, path, text string) string {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func promtool(t *testing.T, stdin string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "promtool", args...)
	if cmd.Err != nil {
		t.Skip("promtool is missing: run `make deps-test`")
	}
	cmd.Stdin = strings.NewReader(stdin)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("promtool %v: %v\n%s", args, err, out)
	}
}

func captures(pattern, text string) (found []string) {
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		found = append(found, m[1])
	}
	return found
}

func TestAlertRules(t *testing.T) {
	const cases = "testdata/alerts_test.yml"
	for _, name := range captures(`alert: (\w+)`, fileText(t, monitoringDir+"alerts.yml")) {
		if !strings.Contains(fileText(t, cases), "alertname: "+name+"\n") {
			t.Errorf("%s has no case in %s", name, cases)
		}
	}
	promtool(t, "", "check", "config", "--syntax-only", monitoringDir+"prometheus.yml")
	promtool(t, "", "check", "rules", monitoringDir+"alerts.yml")
	promtool(t, "", "test", "rules", cases)
}

func TestDashboardQueriesParse(t *testing.T) {
	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	if err := json.Unmarshal([]byte(fileText(t, monitoringDir+"grafana-dashboard.json")), &dashboard); err != nil || len(dashboard.Panels) == 0 {
		t.Fatalf("no panels: %v", err)
	}
	rules := "groups:\n- name: dashboard\n  rules:\n"
	for i, p := range dashboard.Panels {
		for j, target := range p.Targets {
			rules += fmt.Sprintf("  - {record: panel_%d_%d, expr: %q}\n", i+1, j, target.Expr)
		}
	}
	promtool(t, "", "check", "rules", writeText(t, filepath.Join(t.TempDir(), "rules.yml"), rules))
}

// The metric names come from the source, because no single scrape has all of them.
func TestMonitoringFilesUseRealNames(t *testing.T) {
	var metrics []string
	err := filepath.WalkDir("../../node", func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go") {
			metrics = append(metrics, captures(`\bm\.\w+\("(\w+)", `, fileText(t, path))...)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	text := fileText(t, monitoringDir+"alerts.yml") + fileText(t, monitoringDir+"grafana-dashboard.json")
	for _, name := range captures(`holdfast_(\w+)`, text) {
		if !slices.Contains(metrics, name) {
			t.Errorf("the agent has no metric holdfast_%s", name)
		}
	}
	for kind := range strings.SplitSeq(strings.Join(captures(`alarm\{kind[=!~]+"([^"]+)"`, text), "|"), "|") {
		if !slices.Contains(alarm.OfMembers(nil), alarm.Kind(kind)) {
			t.Errorf("the agent has no alarm %q", kind)
		}
	}
}
