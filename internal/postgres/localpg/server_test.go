package localpg

import (
	"os"
	"path/filepath"
	"testing"
)

func TestKilledServerCountsAsStarved(t *testing.T) {
	for end, want := range map[string]bool{
		"kill -KILL $$":                         true,
		"echo 'FATAL: out of memory'; exit 1":   true,
		"echo 'PANIC: bad page'; kill -ABRT $$": false,
		"exit 1":                                false,
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "postgres"), []byte("#!/bin/sh\n"+end+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
		server, err := Install{BinDir: dir}.Start(t.Context(), dir)
		if err != nil {
			t.Fatal(err)
		}
		if got := server.Starved(); got != want {
			t.Errorf("after %q, Starved() = %t, want %t", end, got, want)
		}
	}
}
