package rebuild

import (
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
