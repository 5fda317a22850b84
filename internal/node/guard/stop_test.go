package guard_test

import (
	"os"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/guard"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/testutil/nodetest"
)

func TestHookRunsWhenPostgresStopsForGood(t *testing.T) {
	o, roles := nodetest.StoppedNode(t)
	expect := func(after string, err error, want string) {
		t.Helper()
		if got, _ := os.ReadFile(roles); string(got) != want {
			t.Errorf("roles after %s (%v): %q, want %q", after, err, got, want)
		}
	}
	expect("a removal", guard.StopRemoved(t.Context(), o, process.ErrRemoved), "offline\n")
	expect("a later start", guard.StopRemoved(t.Context(), o, process.ErrRemovedEarlier), "offline\n")
	expect("node stop", guard.StopPostgres(t.Context(), o, time.Second), "offline\noffline\n")
}
