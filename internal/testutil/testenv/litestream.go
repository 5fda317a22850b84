package testenv

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// Litestream returns the path of Litestream, or skips the test if it is not installed.
func Litestream(t testing.TB) string {
	t.Helper()
	if testing.Short() {
		t.Skip("runs Litestream")
	}
	for dir, _ := os.Getwd(); len(dir) > 1; dir = filepath.Dir(dir) {
		if program, err := exec.LookPath(filepath.Join(dir, ".tools", "litestream-v0.5.18")); err == nil {
			return program
		}
	}
	SkipMissing(t, "litestream", "run `make deps-test`")
	return ""
}
