package basebackup

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Start describes a base backup that has begun.
type Start struct {
	LSN         xlog.LSN      `json:"lsn"`
	Timeline    xlog.Timeline `json:"timeline"`
	SegmentSize uint64        `json:"segment_size"`
	Tablespaces []uint32      `json:"tablespaces,omitempty"` // OIDs
	Size        int64         `json:"bytes"`                 // an estimate
}

// End is how far a base backup must be replayed.
type End struct {
	LSN xlog.LSN `json:"lsn"`
}

// Stream takes a base backup that goes to no archive. It calls begin once, and visit for each file
// and directory. The backup is valid only if Stream returns no error.
func Stream(ctx context.Context, cfg *pgx.ConnConfig, begin func(Start) error, visit func(pagelist.Entry, io.Reader) error) (end End, err error) {
	server, err := connect(ctx, cfg)
	if err != nil {
		return end, fmt.Errorf("connect for a base backup: %w", err)
	}
	defer server.close()
	start := Start{SegmentSize: server.segmentSize}
	if start.LSN, start.Timeline, err = server.start("holdfast repair", true); err != nil {
		return end, err
	}
	spaces, size, err := server.tablespaces()
	if err != nil {
		return end, err
	}
	for _, t := range spaces {
		if t.OID != 0 {
			start.Tablespaces = append(start.Tablespaces, t.OID)
		}
	}
	start.Size = size
	if err := begin(start); err != nil {
		return end, err
	}
	j := &job{server: server, copied: map[string]bool{}}
	for _, t := range spaces {
		if err := j.streamTablespace(t.OID, visit); err != nil {
			return end, err
		}
	}
	if err := server.nextFile(); err != nil { // the manifest
		return end, err
	}
	if _, err := io.Copy(io.Discard, server); err != nil {
		return end, err
	}
	if end.LSN, _, err = server.finish(); err != nil {
		return end, err
	}
	return end, j.checkComplete()
}

func (j *job) streamTablespace(oid uint32, visit func(pagelist.Entry, io.Reader) error) error {
	if err := j.server.nextFile(); err != nil {
		return err
	}
	in := &entries{Reader: tar.NewReader(j.server), seen: func(name string) { j.noteEntry(oid, name) }}
	for in.next(); in.err == nil; in.next() {
		if err := visit(entryOf(oid, in.header), in); err != nil {
			return err
		}
	}
	if !errors.Is(in.err, io.EOF) {
		return in.err
	}
	_, err := io.Copy(io.Discard, j.server)
	return err
}
