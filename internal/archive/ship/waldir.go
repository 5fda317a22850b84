package ship

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// walDir reads pg_wal along the primary's history.
type walDir struct {
	path     string
	history  xlog.History
	size     xlog.LSN
	systemID uint64
}

func openWALDir(cfg Config) (d walDir, err error) {
	if cfg.Timeline == 0 || !wal.ValidSegmentSize(cfg.Identity.SegmentSize) {
		return d, fmt.Errorf("invalid timeline %d or WAL segment size %d", cfg.Timeline, cfg.Identity.SegmentSize)
	}
	d = walDir{path: cfg.WALDir, size: xlog.LSN(cfg.Identity.SegmentSize), systemID: cfg.Identity.SystemID}
	var file []byte
	if cfg.Timeline > 1 {
		if file, err = os.ReadFile(filepath.Join(d.path, wal.HistoryName(cfg.Timeline))); err != nil {
			return d, fmt.Errorf("read the timeline history: %w", err)
		}
	}
	d.history, err = xlog.ParseHistory(cfg.Timeline, file)
	return d, err
}

func (d walDir) segment(l xlog.LSN) xlog.Segment { return d.history.Segment(l, d.size) }

// read returns WAL of one segment, or fs.ErrNotExist if pg_wal no longer has it.
// A read from the segment's start gives the same bytes on every member, since it zeroes the padding.
func (d walDir) read(from, to xlog.LSN) ([]byte, error) {
	s := d.segment(from)
	f, err := os.Open(filepath.Join(d.path, s.Name()))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, header := make([]byte, to-from), make([]byte, 64)
	// The header is read last. If PostgreSQL recycled the file meanwhile, it
	// overwrote the header first.
	if _, err = f.ReadAt(data, int64(from-s.Start)); err == nil {
		_, err = f.ReadAt(header, 0)
	}
	if errors.Is(err, io.EOF) || err == nil && !wal.StartsSegment(header, s, d.systemID) {
		return nil, fmt.Errorf("%s holds other WAL: %w", f.Name(), fs.ErrNotExist)
	}
	if from == s.Start {
		clear(data[len(s.WithoutPadding(data)):])
	}
	return data, err
}

// oldest returns the start of the unbroken run of segments that leads to end.
func (d walDir) oldest(end xlog.LSN) (xlog.LSN, error) {
	start := end.Floor(d.size)
	for ; start > d.size; start -= d.size {
		if _, err := d.read(start-1, start); errors.Is(err, fs.ErrNotExist) {
			break
		} else if err != nil {
			return 0, err
		}
	}
	return start, nil
}

// hasAfter reports whether pg_wal holds WAL that is later than s.
func (d walDir) hasAfter(s xlog.Segment) bool {
	entries, _ := os.ReadDir(d.path)
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		other, ok := wal.ParseSegment(e.Name(), uint64(d.size))
		if !ok || other.Start < s.End {
			return false
		}
		_, err := d.read(other.Start, other.Start)
		return err == nil
	})
}
