package catchup

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

const (
	// planWithin leaves a command time to say within 30 s that the archive cannot be read.
	planWithin = 20 * time.Second
	// segmentWithin is how long a replay waits for the next segment.
	segmentWithin = time.Minute
)

// ArchivedStream reads the archive's WAL along one history.
type ArchivedStream struct {
	SegmentSize wal.LSN
	// Walk visits the segments that cover from to to, in order. The last one is cut at to.
	Walk func(ctx context.Context, from, to wal.LSN, visit func(wal.Segment, []byte) error) error
}

// PlanReplayFunc lists the archive for a candidate. The stream is set if the plan has WAL.
type PlanReplayFunc func(context.Context, change.Candidate) (change.Replay, ArchivedStream, error)

// Replayer appends archived WAL to a data directory that has no primary to follow. It only ever
// replaces a segment with a longer one, so it may be interrupted at any point.
type Replayer struct {
	*pgenv.Env
	Cache *localwal.Cache
	List  PlanReplayFunc // may be nil
}

// Replay is archived WAL that was found to continue the local WAL.
type Replay struct {
	To      cluster.Point // the end of its last complete record; zero if there is nothing to replay
	Problem string        // see cluster.ArchiveOffer

	stream  ArchivedStream
	history xlog.History // up to To
	from    wal.LSN      // the end of the local WAL
}

// Plan finds out what c could take from the archive, and changes nothing. It reads the first and
// the last of that WAL, which proves that the key opens it.
func (rp *Replayer) Plan(ctx context.Context, c change.Candidate) Replay {
	ctx, cancel := context.WithTimeout(ctx, planWithin)
	defer cancel()
	planned := make(chan Replay, 1)
	go func() { planned <- rp.plan(ctx, c) }() // not waited for: a network file system can hang
	select {
	case r := <-planned:
		return r
	case <-time.After(planWithin + time.Second): // a store's own error says more
		return Replay{Problem: fmt.Sprintf("the archive did not answer within %s", planWithin)}
	}
}

func (rp *Replayer) plan(ctx context.Context, c change.Candidate) Replay {
	if rp.List == nil {
		return Replay{}
	}
	if pg := c.Postgres; len(pg.History) == 0 || pg.Replayable < pg.End {
		return Replay{Problem: "its own WAL is missing or damaged"}
	}
	listed, stream, err := rp.List(ctx, c)
	if err != nil {
		return Replay{Problem: err.Error()}
	}
	r := Replay{Problem: listed.Problem, stream: stream, from: wal.LSN(c.Postgres.End)}
	end := wal.LSN(listed.Until)
	if end == 0 {
		return r
	}
	if err := rp.checkOverlap(ctx, c.Postgres, stream, end); err != nil {
		return Replay{Problem: err.Error()}
	}
	if err := rp.checkRoom(int64(end - r.from + stream.SegmentSize)); err != nil {
		return Replay{Problem: err.Error()}
	}
	if complete, err := lastRecordEnd(ctx, stream, r.from, end); err != nil {
		r.Problem = err.Error() // the WAL before the damage is still worth a try
	} else {
		end = complete
	}
	if end > r.from {
		r.history = xlog.History(listed.History).Before(end)
		r.To = cluster.Point{Timeline: r.history.Timeline(), End: cluster.LSN(end)}
	}
	return r
}

// checkOverlap refuses archived WAL that differs from the last local segment, as after a revert to disk images.
func (rp *Replayer) checkOverlap(ctx context.Context, pg cluster.Postgres, stream ArchivedStream, until wal.LSN) error {
	end, size := wal.LSN(pg.End), stream.SegmentSize
	last := xlog.History(pg.History).Segment(end-1, size)
	var ours []byte
	err := rp.User.As(func() (err error) {
		ours, err = readPrefix(filepath.Join(rp.DataDir, "pg_wal", last.Name()), end-last.Start)
		return err
	})
	if err != nil {
		return fmt.Errorf("read the local segment %s: %w", last.Name(), err)
	}
	err = stream.Walk(ctx, last.Start, min(until, last.End), func(seg wal.Segment, theirs []byte) error {
		if !bytes.HasPrefix(theirs, last.WithoutPadding(ours)) {
			return fmt.Errorf("segment %s differs from the local one; see docs/cluster/images.md", seg.Name())
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("read the archived WAL at %s: %w", end, err)
	}
	return nil
}

// lastRecordEnd returns the end of the last complete record before until. It is at most from if
// there is none after from. It also reads the segment at which an earlier replay may have failed.
func lastRecordEnd(ctx context.Context, stream ArchivedStream, from, until wal.LSN) (end wal.LSN, err error) {
	size := stream.SegmentSize
	if next := (from - 1).Floor(size) + size; next+size < until {
		if err := stream.Walk(ctx, next, next+size, func(wal.Segment, []byte) error { return nil }); err != nil {
			return 0, fmt.Errorf("read the archived WAL at %s: %w", next, err)
		}
	}
	for start, back := until, wal.LSN(1); end == 0 && start > from; back = max(2*back, size) { // a record can span segments
		start = max(start-min(back, start), from).Floor(size)
		scanner := wal.NewScanner(start, size)
		err = stream.Walk(ctx, start, until, func(_ wal.Segment, data []byte) error {
			return scanner.Scan(data, func(r wal.Record) { end = r.Next(size) })
		})
		if err != nil {
			return 0, fmt.Errorf("read the archived WAL before %s: %w", until, err)
		}
	}
	return min(end, until), nil
}

// checkRoom refuses a replay that would leave the new primary without space.
func (rp *Replayer) checkRoom(needed int64) error {
	dir := filepath.Join(rp.DataDir, "pg_wal")
	free, err := diskspace.Free(dir)
	if err != nil {
		return fmt.Errorf("check the free space of %s: %w", dir, err)
	}
	needed += diskspace.MinFree
	if free < needed {
		return fmt.Errorf("%s needs %d MB of free space for the archived WAL, and has %d MB", dir, needed>>20, free>>20)
	}
	return nil
}

// Append puts the WAL of r into pg_wal. Nothing else may write WAL meanwhile. An election report
// first cancels ctx and then scans, so the WAL never grows after it.
func (rp *Replayer) Append(ctx context.Context, r Replay) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := time.AfterFunc(segmentWithin, func() { cancel(fmt.Errorf("no segment arrived within %s", segmentWithin)) })
	defer stalled.Stop()
	until := wal.LSN(r.To.End)
	rp.Log.Info("replaying the archive", "from", r.from, "to", until, "timeline", r.To.Timeline, "wal_mb", uint64(until-r.from)>>20)
	if err := rp.User.As(rp.removeUnfinished); err != nil {
		return fmt.Errorf("remove a segment that an earlier replay left unfinished: %w", err)
	}
	walked := make(chan error, 1)
	go func() { // not waited for, like Plan
		walked <- r.stream.Walk(ctx, r.from, until, func(archived wal.Segment, data []byte) error {
			stalled.Stop()
			defer stalled.Reset(segmentWithin)
			seg := r.history.Segment(archived.Start, archived.Size()) // a later timeline may have no complete record
			return rp.Cache.Modify(func() error {
				if ctx.Err() != nil {
					return context.Cause(ctx)
				}
				return rp.write(r.history, seg, data)
			})
		})
	}()
	var err error
	select {
	case err = <-walked:
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	if err != nil {
		return fmt.Errorf("fetch the WAL up to %s: %w", until, err)
	}
	return nil
}

// removeUnfinished removes the temporary files that a crash inside write leaves.
func (rp *Replayer) removeUnfinished() error {
	dir := filepath.Join(rp.DataDir, "pg_wal")
	names, err := fs.Glob(os.DirFS(dir), "."+strings.Repeat("[0-9A-F]", 24)+".*")
	for _, name := range names {
		if err := os.Remove(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return err
}

// write stores the beginning of a segment, and fills the rest with zeros.
func (rp *Replayer) write(h xlog.History, seg wal.Segment, data []byte) error {
	dir := filepath.Join(rp.DataDir, "pg_wal")
	if err := rp.User.As(func() error { return writeHistories(dir, h, seg.Timeline) }); err != nil {
		return fmt.Errorf("write the history of timeline %d: %w", seg.Timeline, err)
	}
	missing := int(seg.Size()) - len(data)
	if err := rp.WriteDurable(filepath.Join(dir, seg.Name()), append(data, make([]byte, missing)...)); err != nil {
		return fmt.Errorf("write segment %s: %w", seg.Name(), err)
	}
	if missing > 0 {
		return nil
	}
	// A walreceiver marks its complete segments too.
	return rp.User.As(func() error {
		return os.WriteFile(filepath.Join(dir, "archive_status", seg.Name()+".done"), nil, 0o600)
	})
}
