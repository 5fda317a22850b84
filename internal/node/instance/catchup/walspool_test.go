package catchup

import (
	"testing"
)

func TestSpoolLeavesSpaceForReplay(t *testing.T) {
	const mb, gb = 1 << 20, 1 << 30
	for _, x := range []struct {
		spooled, free int64
		want          bool
	}{{0, 200 * mb, true}, {0, 140 * mb, false}, {200 * mb, 900 * mb, false}, {10 * gb, 11 * gb, true}, {11 * gb, 11 * gb, false}} {
		if got := spoolHasRoom(x.spooled, 16*mb, x.free); got != x.want {
			t.Errorf("%d MB spooled and %d MB free: room is %t", x.spooled/mb, x.free/mb, got)
		}
	}
}
