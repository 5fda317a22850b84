package instance

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// The spool holds the segment in which a stopped directory's WAL ends.
func TestSpooledSegmentMustContinueLocalWAL(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a")
	p.begin("a")
	a := p.all["a"]
	if err := a.postmaster.terminate(t.Context(), 3*time.Second); err != nil {
		t.Fatal(err)
	}
	rep, err := wal.Inspect(a.cfg.DataDir, wal.Options{})
	if err != nil {
		t.Fatal(err)
	}
	h := xlog.History(rep.History)
	seg := h.Segment(wal.LSN(rep.End), wal.LSN(rep.SegSize))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	r := &catchUpRun{catchUp: a.catchUp, ctx: ctx, spooler: &spooler{spool: walSpool{a.env, "slot"}}}
	const systemID = 24 // its offset in the first page
	for name, flipped := range map[string]int{"another cluster": systemID, "another history": int(wal.LSN(rep.End)-seg.Start) - 9, "the same": -1} {
		data, err := os.ReadFile(filepath.Join(a.cfg.DataDir, "pg_wal", seg.Name()))
		if flipped >= 0 {
			data[flipped] ^= 1
		}
		if err := errors.Join(err, r.spooler.spool.put(seg, data)); err != nil {
			t.Fatal(err)
		}
		if err := r.checkContinues(h, rep, seg); errors.Is(err, ErrNoCatchUp) != (flipped >= 0) || flipped < 0 && err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	forked := append(xlog.History{}, h[0], h[0])
	forked[1].Timeline, forked[1].Fork = h.Timeline()+1, rep.End-8
	if r.checkContinues(forked, rep, seg) == nil {
		t.Error("a diverged directory is continued")
	}

	later := h.Segment(seg.End+100*seg.Size(), seg.Size())
	if err := r.spooler.spool.put(later, nil); err != nil {
		t.Fatal(err)
	}
	cancel() // as the fence does before an election report
	if err := r.install(h, later); err == nil || exists(filepath.Join(a.cfg.DataDir, "pg_wal", later.Name())) {
		t.Errorf("a segment was installed after the fence: %v", err)
	}
}
