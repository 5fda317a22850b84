package rqlite

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup/setuptest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestRealServer needs root, HOLDFAST_LONG=1, and rqlited and versitygw on the PATH.
func TestRealServer(t *testing.T) {
	testenv.SkipUnlessLong(t)
	testenv.Program(t, "rqlited")
	for _, k := range Kinds() {
		if err := k.Missing(); err != nil {
			t.Skip(err)
		}
		t.Run(k.Name+"/conformance", func(t *testing.T) { setuptest.Run(t, k) })
		t.Run(k.Name+"/no quorum", func(t *testing.T) {
			cell := setuptest.Inject(t, setuptest.Deploy(t, k), "lose-standbys")
			m := cell.Metrics
			if cell.Verdict != result.Held || m["read_none_answered"] != 1 || m["read_linearizable_answered"]+m["read_strong_answered"]+m["not_rejoined"] > 0 {
				t.Errorf("%s with %v", cell.Verdict, m)
			}
		})
		t.Run(k.Name+"/site loss", func(t *testing.T) {
			k.Bucket, k.New = true, k.NewArchiving
			cell := setuptest.Inject(t, setuptest.Deploy(t, k), result.SiteLoss)
			if m := cell.Metrics; cell.Verdict != result.Held || m["lost"] == 0 || m["restore_ms"] == 0 || m["not_writable"] > 0 {
				t.Errorf("%s with %v", cell.Verdict, m)
			}
		})
	}
}
