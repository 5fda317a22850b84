package rebuild

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/catchup"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// pg_rewind 13 deletes the WAL segments that its source no longer has, even those between the
// last common checkpoint and the fork, which recovery needs. Later versions keep them.

// heldWAL keeps segments open, so that they can be put back after they were deleted.
type heldWAL map[wal.Segment]*os.File

// maxHeldSegments limits open files. If recovery needs more, the node is recloned.
const maxHeldSegments = 512

// holdWAL opens the segments that end before fork.
func (rb *Rebuilder) holdWAL(rep wal.Report, fork cluster.LSN) heldWAL {
	held := heldWAL{}
	if rb.Major > 13 {
		return held
	}
	dir, end := filepath.Join(rb.DataDir, "pg_wal"), uint64(fork)/rep.SegSize
	_ = rb.User.As(func() error {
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
func (rb *Rebuilder) restoreWAL(held heldWAL, segSize uint64) error {
	label, err := rb.ReadAsPostgres(filepath.Join(rb.DataDir, "backup_label"))
	if errors.Is(err, os.ErrNotExist) { // no rewind was required
		return nil
	}
	redo, _, ok := wal.ParseLabel(string(label))
	if !ok {
		return err
	}
	for seg, f := range held {
		if seg.Number() < uint64(redo)/segSize || fileops.Exists(f.Name()) {
			continue
		}
		data, err := io.ReadAll(f)
		if err == nil {
			err = rb.WriteDurable(f.Name(), data)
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
func (rb *Rebuilder) fetchFork(ctx context.Context, h xlog.History, fork wal.LSN, rep wal.Report) error {
	size, dir := wal.LSN(rep.SegSize), filepath.Join(rb.DataDir, "pg_wal")
	from := fork.Floor(size)
	to := from
	for to <= fork+wal.PageSize && !fileops.Exists(filepath.Join(dir, h.Segment(to, size).Name())) {
		to += size
	}
	if to == from || rb.agent.ArchivedWAL == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, catchup.Patience)
	defer cancel()
	return rb.agent.ArchivedWAL(ctx, h, from, to, func(seg wal.Segment, data []byte) error {
		if !wal.StartsSegment(data, seg, rep.System) {
			return fmt.Errorf("segment %s is of another cluster", seg.Name())
		}
		return rb.WriteDurable(filepath.Join(dir, seg.Name()), data)
	})
}
