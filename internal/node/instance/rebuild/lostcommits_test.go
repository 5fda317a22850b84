package rebuild_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/rebuild"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// A standby that is cut off during a segment switch keeps what the recycled file held before.
func TestPaddingIsNoOtherHistory(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	p.Exec("a", "INSERT INTO public.t (v) VALUES (repeat('x', 1500))")
	switched, err := wal.ParseLSN(p.Query("a", "SELECT pg_switch_wal()::text"))
	if err != nil {
		t.Fatal(err)
	}
	p.CaughtUp("b", "a")
	p.Do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id} })
	rb := p.All["b"].Rebuilder
	rep, err := wal.Inspect(rb.DataDir, wal.Options{})
	if err = errors.Join(err, p.All["b"].WALFiles.SetChain(rep.History)); err != nil {
		t.Fatal(err)
	}
	segment := wal.SegmentAt(1, switched-1, wal.LSN(rep.SegSize))
	rep.Replayable = cluster.LSN(segment.End) // the primary may have written more by now
	overwrite := func(name cluster.NodeID, from wal.LSN) {
		f, err := os.OpenFile(filepath.Join(p.All[name].Cfg.DataDir, "pg_wal", segment.Name()), os.O_WRONLY, 0)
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
	if got := rb.CompareWAL(t.Context(), "a", rep); got != rebuild.WalFits {
		t.Errorf("with other padding: got relation %d, want %d", got, rebuild.WalFits)
	}
	overwrite("a", switched-64)
	if got := rb.CompareWAL(t.Context(), "a", rep); got != rebuild.WalDiffers {
		t.Errorf("with another record: got relation %d, want %d", got, rebuild.WalDiffers)
	}
}
