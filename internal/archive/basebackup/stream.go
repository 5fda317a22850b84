package basebackup

import (
	"context"

	"github.com/holdfast-db/holdfast/internal/archive/datafiles"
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

// Stream takes a base backup that goes to no archive. It calls begin once, and visit with all pages
// of each file. The backup is valid only if Stream returns no error.
func Stream(ctx context.Context, from Server, begin func(Start) error, visit func(datafiles.Piece) error) (End, error) {
	server, err := connect(ctx, from)
	if err != nil {
		return End{}, err
	}
	defer server.close()
	if err := server.start(ctx, "holdfast repair", true); err != nil {
		return End{}, err
	}
	listing, err := server.dir.List()
	if err != nil {
		return End{}, err
	}
	start := Start{LSN: server.begin.LSN, Timeline: server.begin.Timeline, SegmentSize: server.segmentSize, Size: listing.Size}
	for _, t := range listing.Tablespaces {
		start.Tablespaces = append(start.Tablespaces, t.OID)
	}
	if err := begin(start); err != nil {
		return End{}, err
	}
	reader := &datafiles.Reader{Jobs: 1}
	if err := server.read(ctx, reader, listing, visit); err != nil {
		return End{}, err
	}
	if err := server.checkCopies(ctx, nil); err != nil {
		return End{}, err
	}
	return End{LSN: server.end.LSN}, server.checkBadPages(ctx, reader.BadPages(), nil)
}
