package node

import (
	"os"
	"testing"
	"time"
)

func TestHookRunsWhenPostgresStopsForGood(t *testing.T) {
	o, roles := stoppedNode(t)
	expect := func(after string, err error, want string) {
		t.Helper()
		if got, _ := os.ReadFile(roles); string(got) != want {
			t.Errorf("roles after %s (%v): %q, want %q", after, err, got, want)
		}
	}
	expect("a removal", stopRemoved(t.Context(), o, errRemoved), "offline\n")
	expect("a later start", stopRemoved(t.Context(), o, errRemovedEarlier), "offline\n")
	expect("node stop", StopPostgres(t.Context(), o, time.Second), "offline\noffline\n")
}
