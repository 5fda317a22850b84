package rebuild

import (
	"strings"
	"testing"
)

func TestWALCountsInSpaceCheck(t *testing.T) {
	const mb, gb = 1 << 20, 1 << 30
	for _, x := range []struct{ size, rate, want int64 }{
		{gb, 0, 256 * mb}, {5000 * gb, 0, 250 * gb}, {500 * gb, 20 * mb, 50 * gb}, {500 * gb, 400 * mb, 250 * gb},
	} {
		if got := walDuringCopy(x.size, x.rate); got != x.want {
			t.Errorf("%d MB at %d MB/s: %d MB, want %d", x.size/mb, x.rate/mb, got/mb, x.want/mb)
		}
	}
}

// TestOldFirst: a directory goes before its successor is there only if nobody may come
// to need it.
func TestOldFirst(t *testing.T) {
	for _, c := range []struct {
		cloneSpace
		first bool
		why   string
	}{
		{cloneSpace{free: 100 << 20, clone: 90 << 20, old: 90 << 20}, false, ""},
		{cloneSpace{free: 100 << 20, clone: 90 << 20}, false, ""},
		{cloneSpace{free: 50 << 20, clone: 90 << 20, old: 90 << 20, expendable: true}, true, ""},
		{cloneSpace{free: 50 << 20, clone: 90 << 20, old: 90 << 20}, false, "holdfast reinit"},
		{cloneSpace{free: 50 << 20, clone: 90 << 20, old: 40 << 20, expendable: true}, false, "free disk space"},
		{cloneSpace{free: 50 << 20, clone: 90 << 20}, false, "free disk space"},
	} {
		first, err := c.oldFirst()
		if first != c.first || (err != nil) != (c.why != "") || err != nil && !strings.Contains(err.Error(), c.why) {
			t.Errorf("%+v: %v, %v", c.cloneSpace, first, err)
		}
	}
}
