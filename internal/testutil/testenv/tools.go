package testenv

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// ToolsOnPath makes the programs of `make deps-test` available under their plain names.
func ToolsOnPath(t *testing.T) {
	mod, err := exec.CommandContext(t.Context(), "go", "env", "GOMOD").Output()
	if err != nil {
		t.Fatal(err)
	}
	tools := filepath.Join(filepath.Dir(string(mod)), ".tools")
	dir := t.TempDir()
	for _, name := range []string{"litestream", "versitygw"} {
		if found, _ := filepath.Glob(filepath.Join(tools, name+"-v*")); len(found) > 0 {
			if err := os.Symlink(found[len(found)-1], filepath.Join(dir, name)); err != nil {
				t.Fatal(err)
			}
		}
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
}
