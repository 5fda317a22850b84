package rebuild

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/repair"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	walStatusEvery = 2 * time.Second
	walSilence     = time.Minute
)

// backupWAL receives the WAL of a repair while that runs, as pg_basebackup -X stream does, so that
// the source need not keep it. pg_receivewal cannot be told where to begin.
type backupWAL struct {
	peers   *peer.Client
	source  server
	standby bool // the source is one
	slot    string
	dir     string

	wg      sync.WaitGroup
	stop    context.CancelFunc
	reached atomic.Uint64

	// Owned by the receiver until it ends.
	conn     *pgconn.PgConn
	segment  wal.Segment
	file     *os.File // of segment, once a byte of it has arrived
	at       wal.LSN
	received int64
	err      error
}

// start calls fail if the stream ends before finish.
func (w *backupWAL) start(ctx context.Context, from basebackup.Start, fail func(error)) {
	ctx, w.stop = context.WithCancel(ctx)
	w.wg.Go(func() {
		w.err = w.peers.User.As(func() error {
			if err := w.receive(ctx, from); ctx.Err() == nil || errors.As(err, new(*os.PathError)) {
				return errors.Join(err, w.closeSegment())
			}
			return cmp.Or(w.closeSegment(), atomicfile.SyncDir(w.dir))
		})
		if w.err != nil {
			fail(fmt.Errorf("receive WAL: %w", w.err))
		}
	})
}

// finish returns once the WAL up to end is durable.
func (w *backupWAL) finish(ctx context.Context, end wal.LSN) error {
	err := wait.Until(ctx, 5*time.Millisecond, func() bool { return wal.LSN(w.reached.Load()) >= end })
	w.stop()
	w.wg.Wait()
	return cmp.Or(err, w.err)
}

func (w *backupWAL) receive(ctx context.Context, from basebackup.Start) error {
	if !wal.ValidSegmentSize(from.SegmentSize) {
		return fmt.Errorf("invalid segment size %d", from.SegmentSize)
	}
	c, err := w.peers.Dial(ctx, w.source.at, w.source.cred, true)
	if err != nil {
		return err
	}
	w.conn = c.PgConn()
	defer func() { _ = w.conn.Conn().Close() }() // a streaming connection cannot be closed gracefully
	if w.standby {
		w.slot = fmt.Sprint("repair_", w.conn.PID())
		if _, err := w.conn.Exec(ctx, "CREATE_REPLICATION_SLOT "+w.slot+" TEMPORARY PHYSICAL RESERVE_WAL").ReadAll(); err != nil {
			return err
		}
	}
	w.at = from.LSN
	for t := from.Timeline; err == nil; {
		w.segment = wal.SegmentAt(t, w.at, wal.LSN(from.SegmentSize))
		w.at = w.segment.Start
		if err = w.saveHistory(ctx, t); err == nil {
			t, err = w.receiveTimeline(ctx)
		}
	}
	return err
}

func (w *backupWAL) saveHistory(ctx context.Context, t cluster.Timeline) error {
	if t == 1 {
		return nil
	}
	results, err := w.conn.Exec(ctx, fmt.Sprint("TIMELINE_HISTORY ", uint32(t))).ReadAll()
	if err != nil {
		return err
	} else if len(results) == 0 || len(results[0].Rows) == 0 || len(results[0].Rows[0]) < 2 {
		return fmt.Errorf("the source has no history of timeline %d", t)
	}
	if err := fileops.WritePrivate(filepath.Join(w.dir, wal.HistoryName(t)), results[0].Rows[0][1]); err != nil {
		return err
	}
	return w.markArchived(wal.HistoryName(t))
}

func (w *backupWAL) markArchived(name string) error {
	return os.WriteFile(filepath.Join(w.dir, "archive_status", name+".done"), nil, 0o600)
}

// receiveTimeline streams until the timeline ends, and returns the next one. w.at is then its start.
func (w *backupWAL) receiveTimeline(ctx context.Context) (next cluster.Timeline, err error) {
	err = w.send(&pgproto3.Query{String: fmt.Sprintf(`START_REPLICATION SLOT "%s" PHYSICAL %s TIMELINE %d`, w.slot, w.at, w.segment.Timeline)})
	for heard, told, streaming := time.Now(), time.Now(), false; err == nil; {
		if streaming && time.Since(told) >= walStatusEvery {
			err, told = w.sendStatus(), time.Now()
			continue
		}
		var message pgproto3.BackendMessage
		soon, cancel := context.WithTimeout(ctx, walStatusEvery)
		message, err = w.conn.ReceiveMessage(soon)
		cancel()
		if pgconn.Timeout(err) && ctx.Err() == nil && time.Since(heard) < walSilence {
			err = nil
			continue
		} else if err != nil {
			return 0, fmt.Errorf("%w: %w", repair.ErrDisconnected, err)
		}
		heard = time.Now()
		switch m := message.(type) {
		case *pgproto3.ErrorResponse:
			err = pgconn.ErrorResponseToPgError(m)
		case *pgproto3.CopyBothResponse:
			streaming = true
		case *pgproto3.CopyData:
			const header = 25 // of XLogData
			if len(m.Data) > header && m.Data[0] == 'w' {
				err = w.write(wal.LSN(binary.BigEndian.Uint64(m.Data[1:])), m.Data[header:])
			}
		case *pgproto3.CopyDone:
			streaming, err = false, w.send(&pgproto3.CopyDone{})
		case *pgproto3.DataRow:
			next, err = w.endTimeline(m.Values)
		case *pgproto3.ReadyForQuery:
			if next != 0 {
				return next, nil
			}
			err = fmt.Errorf("%w: it ended the stream", repair.ErrDisconnected)
		}
	}
	return 0, err
}

func (w *backupWAL) endTimeline(row [][]byte) (cluster.Timeline, error) {
	if len(row) < 2 {
		return 0, errors.New("the source named no next timeline")
	}
	closeErr := w.closeSegment()
	next, err := strconv.ParseUint(string(row[0]), 10, 32)
	fork, forkErr := wal.ParseLSN(string(row[1]))
	w.at = fork
	return cluster.Timeline(next), cmp.Or(closeErr, err, forkErr)
}

func (w *backupWAL) send(m pgproto3.FrontendMessage) error {
	w.conn.Frontend().Send(m)
	return w.conn.Frontend().Flush()
}

// sendStatus releases the segments that are complete, and asks for a sign of life.
func (w *backupWAL) sendStatus() error {
	status := make([]byte, 34)
	status[0], status[33] = 'r', 1
	binary.BigEndian.PutUint64(status[1:], uint64(w.at))
	binary.BigEndian.PutUint64(status[9:], uint64(w.segment.Start))
	return w.send(&pgproto3.CopyData{Data: status})
}

func (w *backupWAL) write(at wal.LSN, data []byte) (err error) {
	if at != w.at {
		return fmt.Errorf("got WAL at %s, expected %s", at, w.at)
	}
	for len(data) > 0 {
		if w.file == nil {
			if w.file, err = os.OpenFile(filepath.Join(w.dir, w.segment.Name()), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600); err != nil {
				return err
			}
		}
		n, err := w.file.Write(data[:min(len(data), int(w.segment.End-w.at))])
		data, w.at, w.received = data[n:], w.at+wal.LSN(n), w.received+int64(n)
		if err == nil && w.at == w.segment.End {
			err = w.closeSegment()
			if err == nil {
				err = w.markArchived(w.segment.Name())
			}
			if err == nil {
				err = atomicfile.SyncDir(w.dir)
			}
			w.segment = wal.SegmentAt(w.segment.Timeline, w.at, w.segment.Size())
		}
		if err != nil {
			return err
		}
	}
	w.reached.Store(uint64(w.at))
	return nil
}

// closeSegment fills the open segment with zeros and flushes it.
func (w *backupWAL) closeSegment() (err error) {
	f := w.file
	w.file = nil
	if f == nil {
		return nil
	}
	zeros := make([]byte, 64<<10)
	for left := int(w.segment.End - w.at); left > 0 && err == nil; left -= len(zeros) {
		_, err = f.Write(zeros[:min(left, len(zeros))])
	}
	return cmp.Or(err, f.Sync(), f.Close())
}
