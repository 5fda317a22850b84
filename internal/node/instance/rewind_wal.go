package instance

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// pg_rewind 13 deletes the WAL segments that its source no longer has, even those between the
// last common checkpoint and the fork, which recovery needs. Later versions keep them.

// heldWAL keeps segments open, so that they can be put back after they were deleted.
type heldWAL map[wal.Segment]*os.File

// maxHeldSegments limits open files. If recovery needs more, the node is recloned.
const maxHeldSegments = 512

// holdWAL opens the segments that end before fork.
func (rb *rebuilder) holdWAL(rep wal.Report, fork cluster.LSN) heldWAL {
	held := heldWAL{}
	if rb.major > 13 {
		return held
	}
	dir, end := filepath.Join(rb.cfg.DataDir, "pg_wal"), uint64(fork)/rep.SegSize
	_ = rb.user.as(func() error {
		entries, err := os.ReadDir(dir)
		for _, e := range entries {
			if seg, ok := wal.ParseSegment(e.Name(), rep.SegSize); ok && seg.Number() < end && end-seg.Number() <= maxHeldSegments {
				if f, err := os.Open(filepath.Join(dir, e.Name())); err == nil {
					held[seg] = f
				}
			}
		}
		return err
	})
	return held
}

func (h heldWAL) close() {
	for _, f := range h {
		_ = f.Close()
	}
}

// restoreWAL puts back the deleted segments that a rewound directory has to replay.
func (rb *rebuilder) restoreWAL(held heldWAL, segSize uint64) error {
	label, err := rb.readAsPostgres(filepath.Join(rb.cfg.DataDir, "backup_label"))
	if errors.Is(err, os.ErrNotExist) { // no rewind was required
		return nil
	}
	redo, _, ok := wal.ParseLabel(string(label))
	if !ok {
		return err
	}
	for seg, f := range held {
		if seg.Number() < uint64(redo)/segSize || exists(f.Name()) {
			continue
		}
		data, err := io.ReadAll(f)
		if err == nil {
			err = rb.writeDurable(f.Name(), data)
		}
		if err != nil {
			return err
		}
		_ = f.Close() // frees the deleted copy
	}
	return nil
}

// fetchFork gets the first records after fork from the archive if the rewind's source had removed
// them. Without them the directory still counts as diverged. A catch-up fetches the rest.
func (rb *rebuilder) fetchFork(ctx context.Context, h xlog.History, fork wal.LSN, rep wal.Report) error {
	size, dir := wal.LSN(rep.SegSize), filepath.Join(rb.cfg.DataDir, "pg_wal")
	from := fork.Floor(size)
	to := from
	for to <= fork+wal.PageSize && !exists(filepath.Join(dir, h.Segment(to, size).Name())) {
		to += size
	}
	if to == from || rb.agent.ArchivedWAL == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpPatience)
	defer cancel()
	return rb.agent.ArchivedWAL(ctx, h, from, to, func(seg wal.Segment, data []byte) error {
		if !wal.StartsSegment(data, seg, rep.System) {
			return fmt.Errorf("segment %s is of another cluster", seg.Name())
		}
		return rb.writeDurable(filepath.Join(dir, seg.Name()), data)
	})
}
