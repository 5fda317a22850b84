package monitor

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// TestWhole: a position at a page's border may lie within a record, and counts for
// nothing that must be held.
func TestWhole(t *testing.T) {
	var x flushTracker
	s := &postmaster.Server{}
	b, c := cluster.Member{Node: "b", Incarnation: 1}, cluster.Member{Node: "c", Incarnation: 2}
	look := func(s *postmaster.Server, flushed, ofB, ofC, end, wantB, wantC cluster.LSN) {
		t.Helper()
		senders := []cluster.Sender{{Member: b, Named: true, Flush: ofB}, {Named: false, Flush: 5 * wal.PageSize}, {Member: c, Named: true, Flush: ofC}}
		if got := x.end(s, flushed, senders); got != end || senders[0].Flush != wantB || senders[2].Flush != wantC {
			t.Errorf("flushed %d, b %d, c %d: end %d, b %d, c %d; want %d, %d, %d", flushed, ofB, ofC, got, senders[0].Flush, senders[2].Flush, end, wantB, wantC)
		}
		if senders[1].Flush != 5*wal.PageSize {
			t.Error("a stranger's position was changed")
		}
	}
	look(s, 100, 90, 0, 100, 90, 0)
	look(s, 2*wal.PageSize, 2*wal.PageSize, wal.PageSize, 100, 90, 0) // all at borders
	look(s, 2*wal.PageSize+40, 2*wal.PageSize, 120, 2*wal.PageSize+40, 90, 120)
	look(s, 2*wal.PageSize+40, 2*wal.PageSize+80, 120, 2*wal.PageSize+80, 2*wal.PageSize+80, 120) // b was asked later
	look(&postmaster.Server{}, 3*wal.PageSize, 3*wal.PageSize, 130, 3*wal.PageSize, 0, 130)       // another run: nothing is known yet
}
