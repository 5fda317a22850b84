package testenv

import (
	"os"
	"testing"
)

// Long reports whether the long suite runs (`make test-all`).
func Long() bool { return os.Getenv("HOLDFAST_LONG") != "" }

// SkipUnlessLong skips a test that belongs to the long suite.
func SkipUnlessLong(t testing.TB) {
	t.Helper()
	if !Long() {
		t.Skip("part of make test-all: set HOLDFAST_LONG=1")
	}
}
