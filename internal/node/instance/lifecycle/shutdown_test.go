package lifecycle

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func TestRecordEnd(t *testing.T) {
	const seg = 16 << 20
	for _, c := range []struct {
		at   uint64
		size int
		want uint64
	}{
		{0x1000028, 114, 0x10000A0},
		{0x1001F88, 114, 0x1002000},
		{0x1001F90, 114, 0x1002018 + 8},
		{0x1FFFFF0, 114, 0x2000028 + 104},
		{0x1000028, 8192 * 2, 0x1000028 + 8192*2 + 2*shortHead},
	} {
		if got := recordEnd(cluster.LSN(c.at), c.size, seg); got != cluster.LSN(c.want) {
			t.Errorf("a record of %d bytes at %X ends at %X, want %X", c.size, c.at, got, c.want)
		}
	}
	if n, err := recordSize("rmgr: XLOG        len (rec/tot):    114/   114, tx:          0, lsn: 0/01000028, prev 0/0, desc: CHECKPOINT_SHUTDOWN redo"); err != nil || n != 114 {
		t.Errorf("%d, %v", n, err)
	}
	for _, bad := range []string{"", "rmgr: XLOG len (rec/tot): 114/ 114, desc: CHECKPOINT_ONLINE", "len (rec/tot): x/y, CHECKPOINT_SHUTDOWN"} {
		if _, err := recordSize(bad); err == nil {
			t.Errorf("%q is taken for a shutdown checkpoint", bad)
		}
	}
}
