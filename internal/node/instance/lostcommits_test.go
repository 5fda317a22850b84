package instance

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// A standby that is cut off during a segment switch keeps what the recycled file held before.
func TestPaddingIsNoOtherHistory(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.begin("a", "b")
	p.exec("a", "INSERT INTO public.t (v) VALUES (repeat('x', 1500))")
	switched, err := wal.ParseLSN(p.query("a", "SELECT pg_switch_wal()::text"))
	if err != nil {
		t.Fatal(err)
	}
	p.caughtUp("b", "a")
	p.do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
	rb := p.all["b"].rebuilder
	rep, err := wal.Inspect(rb.cfg.DataDir, wal.Options{})
	if err = errors.Join(err, rb.walFiles.setChain(rep.History)); err != nil {
		t.Fatal(err)
	}
	segment := wal.SegmentAt(1, switched-1, wal.LSN(rep.SegSize))
	rep.Replayable = cluster.LSN(segment.End) // the primary may have written more by now
	overwrite := func(name cluster.NodeID, from wal.LSN) {
		f, err := os.OpenFile(filepath.Join(p.all[name].cfg.DataDir, "pg_wal", segment.Name()), os.O_WRONLY, 0)
		if err == nil {
			_, err = f.WriteAt(bytes.Repeat([]byte(name), int(segment.End-from)), int64(from-segment.Start))
			err = errors.Join(err, f.Close())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	overwrite("b", switched)
	overwrite("a", switched)
	if got := rb.compareWAL(t.Context(), "a", rep); got != walFits {
		t.Errorf("with other padding: got relation %d, want %d", got, walFits)
	}
	overwrite("a", switched-64)
	if got := rb.compareWAL(t.Context(), "a", rep); got != walDiffers {
		t.Errorf("with another record: got relation %d, want %d", got, walDiffers)
	}
}
