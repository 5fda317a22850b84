package e2e

import (
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// undoDropTable runs that section of the quickstart against a running demo cluster.
func undoDropTable(t *testing.T, b *bench, branchPort int) {
	t.Helper()
	page, err := os.ReadFile("../../docs/quickstart.md")
	must(t, err)
	_, section, _ := strings.Cut(string(page), "Undo a DROP TABLE\n")
	section, _, _ = strings.Cut(section, "\n## ")
	cmd, stdout, stderr := b.command()
	script := fmt.Sprintf("export HOLDFAST_BRANCHES=%q\nholdfast() { %q \"$@\"; }\ntrap 'holdfast branch drop rescue' ERR\n", shortDir(t), cmd.Path)
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1) {
		script += strings.ReplaceAll(block[1], "5500", strconv.Itoa(branchPort))
	}
	cmd.Path, cmd.Args = "/bin/bash", []string{"bash", "-eo", "pipefail", "-c", script}
	if err := cmd.Run(); err != nil || !strings.Contains(stdout.String(), "  1\n  2\n") {
		t.Errorf("the quickstart does not bring the table back: %v\n%s%s", err, stdout, stderr)
	}
}
