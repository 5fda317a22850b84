package diskspace

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestShortage(t *testing.T) {
	for _, c := range []struct {
		sizeMB, freeMB, inodes, freeInodes uint64
		tablespace                         bool
		want                               Shortage
	}{
		{1000, 500, 0, 0, false, Shortage{}},
		{1000, 100, 9000, 900, false, Shortage{"100 MB", false, false}},
		{1000, 3, 9000, 100, false, Shortage{"3 MB", true, false}},
		{1000, 500, 9000, 100, false, Shortage{"100 inodes", false, false}},
		{1000, 100, 9000, 0, false, Shortage{"0 inodes", true, true}},
		{1000, 0, 9000, 900, false, Shortage{"0 MB", true, true}},
		{64, 10, 9000, 900, true, Shortage{}},
		{64, 0, 9000, 900, true, Shortage{"0 MB", true, false}},
	} {
		st := unix.Statfs_t{Bsize: 1 << 20, Blocks: c.sizeMB, Bavail: c.freeMB, Files: c.inodes, Ffree: c.freeInodes}
		if got := shortageOf(st, c.tablespace); got != c.want {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}
