package catchup_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/instance/catchup"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// The spool holds the segment in which a stopped directory's WAL ends.
func TestSpooledSegmentMustContinueLocalWAL(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a")
	p.Begin("a")
	a := p.All["a"]
	if err := a.Postmaster.Terminate(t.Context(), 3*time.Second); err != nil {
		t.Fatal(err)
	}
	rep, err := wal.Inspect(a.Cfg.DataDir, wal.Options{})
	if err != nil {
		t.Fatal(err)
	}
	h := xlog.History(rep.History)
	seg := h.Segment(wal.LSN(rep.End), wal.LSN(rep.SegSize))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	r := a.CatchUp.NewFeed(ctx)
	const systemID = 24 // its offset in the first page
	for name, flipped := range map[string]int{"another cluster": systemID, "another history": int(wal.LSN(rep.End)-seg.Start) - 9, "the same": -1} {
		data, err := os.ReadFile(filepath.Join(a.Cfg.DataDir, "pg_wal", seg.Name()))
		if flipped >= 0 {
			data[flipped] ^= 1
		}
		if err := errors.Join(err, r.Put(seg, data)); err != nil {
			t.Fatal(err)
		}
		if err := r.CheckContinues(h, rep, seg); errors.Is(err, catchup.ErrNoCatchUp) != (flipped >= 0) || flipped < 0 && err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	forked := append(xlog.History{}, h[0], h[0])
	forked[1].Timeline, forked[1].Fork = h.Timeline()+1, rep.End-8
	if r.CheckContinues(forked, rep, seg) == nil {
		t.Error("a diverged directory is continued")
	}

	later := h.Segment(seg.End+100*seg.Size(), seg.Size())
	if err := r.Put(later, nil); err != nil {
		t.Fatal(err)
	}
	cancel() // as the fence does before an election report
	if err := r.Install(h, later); err == nil || fileops.Exists(filepath.Join(a.Cfg.DataDir, "pg_wal", later.Name())) {
		t.Errorf("a segment was installed after the fence: %v", err)
	}
}
