package archive

import (
	"bytes"
	"context"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

func historyKey(t xlog.Timeline) string { return walDir + wal.HistoryName(t) }

// ReadHistory returns the ancestry of timeline t.
func (a *Archive) ReadHistory(ctx context.Context, t xlog.Timeline) (xlog.History, error) {
	if t == 1 {
		return xlog.ParseHistory(t, nil)
	}
	objects, err := a.Bucket.List(ctx, historyKey(t), "")
	if err != nil {
		return nil, err
	}
	if len(objects) == 0 {
		return nil, missing(historyKey(t) + gzipSuffix)
	}
	file, err := a.readDocument(ctx, File{Key: objects[0].Key})
	if err != nil {
		return nil, err
	}
	h, err := xlog.ParseHistory(t, file)
	if err != nil {
		return nil, Corrupt(objects[0].Key, err)
	}
	return h, nil
}

// PutHistory stores the history file of every timeline above done up to h's. The
// newest goes first, so that PostgreSQL never takes a placeholder for the latest.
func (a *Archive) PutHistory(ctx context.Context, h xlog.History, done xlog.Timeline) error {
	for t := h.Timeline(); t > 1 && (t > done || t == h.Timeline()); t-- {
		if _, err := a.putHistoryFile(ctx, h, t); err != nil {
			return err
		}
	}
	return nil
}

// putHistoryFile stores the history file of t unless the archive has it intact.
func (a *Archive) putHistoryFile(ctx context.Context, h xlog.History, t xlog.Timeline) (stored bool, err error) {
	have, err := a.ReadHistory(ctx, t)
	skipped, placeholder := h.End(t) == 0, len(have) == 1
	switch {
	case IsDamage(err):
	case err != nil:
		return false, err
	case skipped || bytes.Equal(have.File(t), h.File(t)):
		return false, nil
	case !placeholder:
		return false, fmt.Errorf("%s: part of %w (another server archived a different timeline %d): stop that server's archiving and delete %s%08X*, or use another archive URL", a.URL(), ErrOtherCluster, t, walDir, uint32(t))
	}
	_, err = a.putCompressed(ctx, historyKey(t)+gzipSuffix, h.File(t))
	return err == nil, err
}

// standInHistory replaces the lost history of t, for backups that began on t. Each lower number
// is an ancestor without WAL, because the first page of t may carry its parent's number.
func standInHistory(t xlog.Timeline, segmentSize xlog.LSN) xlog.History {
	h := xlog.History{{Timeline: 1}}
	for len(h) < int(t) {
		h = append(h, cluster.Branch{Timeline: h.Timeline() + 1, Fork: cluster.LSN(segmentSize)})
	}
	return h
}
