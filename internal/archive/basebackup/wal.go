package basebackup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

func (s *session) walFile(name string) string { return filepath.Join(s.dir.Path, "pg_wal", name) }

// history returns the server's own history of timeline t.
func (s *session) history(t xlog.Timeline) (xlog.History, error) {
	if t == 1 {
		return xlog.ParseHistory(t, nil)
	}
	file, err := os.ReadFile(s.walFile(wal.HistoryName(t)))
	if err != nil {
		return nil, err
	}
	return xlog.ParseHistory(t, file)
}

// archivedWAL lists the archive's WAL from a segment on.
type archivedWAL func(context.Context, xlog.Segment) (*archive.Index, error)

// scanOwnWAL is scanWAL for the WAL of the backup, which has ended.
func (s *session) scanOwnWAL(ctx context.Context, archived archivedWAL, visit func(xlog.Record) error) error {
	h, err := s.history(s.end.Timeline)
	if err != nil {
		return err
	}
	return s.scanWAL(ctx, h, s.begin.LSN, s.end.LSN, archived, visit)
}

// scanWAL passes every record from start to end to visit, or fails. It takes the WAL from pg_wal as far
// back as that has it, and the rest from archived, which may be nil.
func (s *session) scanWAL(ctx context.Context, h xlog.History, start, end xlog.LSN, archived archivedWAL, visit func(xlog.Record) error) error {
	size := xlog.LSN(s.segmentSize)
	local := end // from here on
	for local > start {
		segment := h.Segment(local-1, size)
		if _, err := os.Stat(s.walFile(segment.Name())); err != nil {
			break
		}
		local = segment.Start
	}
	scan := &walScan{scanner: wal.NewScanner(start.Floor(wal.PageSize), size), start: start, visit: visit}
	if local > start {
		first := h.Segment(start, size)
		if archived == nil {
			return fmt.Errorf("pg_wal no longer has %s", first.Name())
		}
		x, err := archived(ctx, first)
		if err != nil {
			return err
		}
		err = x.Stream(h).Walk(ctx, start, local, func(s xlog.Segment, data []byte) error {
			return scan.add(data[scan.scanner.Position()-s.Start:])
		})
		if err != nil {
			return fmt.Errorf("read the archived WAL: %w", err)
		}
	}
	for buf := make([]byte, 256<<10); scan.scanner.Position() < end; {
		segment := h.Segment(scan.scanner.Position(), size)
		if err := scan.addFile(ctx, s.walFile(segment.Name()), segment.Start, min(segment.End, end), buf); err != nil {
			return err
		}
	}
	return nil
}

// walScan passes consecutive WAL to visit.
type walScan struct {
	scanner *wal.Scanner
	start   xlog.LSN
	visit   func(xlog.Record) error
}

func (w *walScan) add(data []byte) (unknown error) {
	err := w.scanner.Scan(data, func(r wal.Record) {
		if unknown == nil && r.Start >= w.start {
			unknown = w.visit(xlog.Record{Record: r})
		}
	})
	return errors.Join(unknown, err)
}

// addFile reads a segment that begins at base up to end. The scanner notices if the server recycles it meanwhile.
func (w *walScan) addFile(ctx context.Context, name string, base, end xlog.LSN, buf []byte) error {
	file, err := os.Open(name)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()
	for w.scanner.Position() < end {
		at := w.scanner.Position()
		data := buf[:min(xlog.LSN(len(buf)), end-at)]
		if _, err := file.ReadAt(data, int64(at-base)); err != nil {
			return fmt.Errorf("read %s: %w", name, err)
		}
		if err := w.add(data); err != nil {
			return err
		}
		w.scanner.SkipPadding(end)
	}
	return ctx.Err()
}

// awaitWAL returns when the archive has the backup's WAL in complete segments, because barman cannot read tails.
func (j *job) awaitWAL(ctx context.Context) error {
	j.Progress.Report("waiting for WAL to be archived", 0, 0)
	ctx, cancel := context.WithTimeoutCause(ctx, j.WALTimeout,
		fmt.Errorf("WAL up to %s was not archived within %s: check WAL archiving with `holdfast status`", j.backup.EndLSN, j.WALTimeout))
	defer cancel()
	needSwitch := j.server.standby && j.SwitchWAL != nil
	for delay := 20 * time.Millisecond; ; delay = min(delay*5/4, 2*time.Second) {
		var switchErr error
		if needSwitch {
			switchErr = j.SwitchWAL(ctx)
			needSwitch = switchErr != nil
		}
		stored, err := j.walIsStored(ctx)
		if stored || errors.Is(err, ErrUnrecoverable) {
			return err
		}
		select {
		case <-ctx.Done():
			return errors.Join(context.Cause(ctx), switchErr, err)
		case <-time.After(delay):
		}
	}
}

// ErrUnrecoverable means that the archive will never have this backup's WAL.
// Another backup, after a checkpoint on the primary, can succeed.
var ErrUnrecoverable = errors.New("the backup cannot be recovered")

func (j *job) walIsStored(ctx context.Context) (bool, error) {
	b := j.backup
	x, err := j.listWAL(ctx, wal.SegmentAt(b.Timeline, b.BeginLSN, xlog.LSN(b.SegmentSize)))
	if err != nil || x.LatestTimeline() < b.EndTimeline {
		return false, err
	}
	h, err := j.archive.ReadHistory(ctx, x.LatestTimeline())
	if err != nil {
		return false, err
	}
	if !b.On(h) {
		return false, fmt.Errorf("%w: timeline %d in the archive forked off before its end; take another", ErrUnrecoverable, h.Timeline())
	}
	w := x.Stream(h)
	if w.HasSegments(b.BeginLSN, b.EndLSN) {
		return true, nil
	}
	if w.LastArchived().End >= b.EndLSN {
		return false, fmt.Errorf("%w: the archive lacks WAL between %s and %s; run CHECKPOINT on the primary and take another", ErrUnrecoverable, b.BeginLSN, b.EndLSN)
	}
	return false, nil
}

func (j *job) listWAL(ctx context.Context, from xlog.Segment) (*archive.Index, error) {
	return j.archive.ListWAL(ctx, j.identity, from)
}
