package standby

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// Fetch copies WAL files from another detached standby. No walreceiver runs, so nothing is
// acknowledged and the source's replay position does not matter.
func (fo *Follower) Fetch(ctx context.Context, x cluster.FetchWAL) error {
	if err := fo.postmaster.RequireNotPrimary(); err != nil {
		return err
	}
	mine, err := fo.localWAL(ctx)
	if err != nil {
		return err
	}
	switch {
	case mine.Replayable < mine.End:
		return fmt.Errorf("local WAL is damaged at %s", wal.Text(mine.Replayable))
	case mine.End >= x.Until:
		return nil
	}
	at, ok := fo.peers.EndpointOf(x.From)
	if !ok {
		return fmt.Errorf("fetch WAL from %s: Postgres address unknown", x.From)
	}
	cred, err := fo.peers.CredentialFrom(ctx, x.From)
	if err != nil {
		return fmt.Errorf("get replication credential from %s: %w", x.From, err)
	}
	c, err := fo.peers.Dial(ctx, at, cred, false)
	if err != nil {
		return err
	}
	defer session.Close(c)
	src := peer.RemoteWAL{Conn: c}
	theirs, err := src.Histories(ctx)
	if err != nil {
		return fmt.Errorf("list WAL on %s: %w", x.From, err)
	}
	tried := errors.New("no common timeline history")
	for _, h := range theirs {
		if !continues(mine.History, mine.End, h) {
			continue
		}
		if err = fo.fetchAlong(ctx, src, mine, h, x.Until); err != nil {
			tried = err
			continue
		}
		fo.walCache.Invalidate()
		fo.postmaster.Reload() // wake replay
		now, err := fo.localWAL(ctx)
		if err != nil {
			return err
		}
		if now.End < x.Until {
			return fmt.Errorf("WAL from %s ends at %s, before %s", x.From, wal.Text(now.End), wal.Text(x.Until))
		}
		return nil
	}
	return fmt.Errorf("fetch WAL from %s: %w", x.From, tried)
}

// localWAL scans and verifies the local WAL, whether or not Postgres is running.
func (fo *Follower) localWAL(ctx context.Context) (wal.Report, error) {
	s := localwal.Status{Running: fo.postmaster.Current() != nil}
	if s.Running {
		if c, err := fo.sessions.Connect(ctx); err == nil {
			s, err = localwal.QueryStandby(ctx, c)
			session.Close(c)
			if err != nil {
				return wal.Report{}, err
			}
		}
	}
	return fo.walCache.Scan(ctx, s, localwal.ScanVerified)
}

// continues reports whether WAL on history theirs may come after what ends at end on
// history mine.
func continues(mine []cluster.Branch, end cluster.LSN, theirs []cluster.Branch) bool {
	if len(theirs) < len(mine) || !slices.Equal(mine, theirs[:len(mine)]) {
		return false
	}
	return len(theirs) == len(mine) || end <= theirs[len(mine)].Fork
}

// fetchAlong copies the WAL between the local end and until, following history h.
func (fo *Follower) fetchAlong(ctx context.Context, src peer.RemoteWAL, mine wal.Report, h []cluster.Branch, until cluster.LSN) error {
	dir := filepath.Join(fo.DataDir, "pg_wal")
	own := mine.History[len(mine.History)-1].Timeline
	for _, b := range h[len(mine.History):] {
		text, err := src.Read(ctx, wal.HistoryName(b.Timeline), 0, 1<<20)
		if err != nil {
			return err
		}
		if err := fo.WriteDurable(filepath.Join(dir, wal.HistoryName(b.Timeline)), text); err != nil {
			return err
		}
	}
	size := mine.SegSize
	for n := uint64(mine.End) / size; n*size < uint64(until); n++ {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		first, t := n*size, h[len(h)-1].Timeline
		for k := len(h) - 1; k > 0 && uint64(h[k].Fork)/size > n; k-- {
			t = h[k-1].Timeline
		}
		from, to := first, min(first+size, uint64(until))
		if t == own && uint64(mine.End) > first {
			from = uint64(mine.End) &^ (wal.PageSize - 1)
		}
		name := wal.NthSegment(t, n, size).Name()
		b, err := src.Read(ctx, name, int64(from-first), int64(to-from))
		if err != nil {
			return err
		}
		if uint64(len(b)) != to-from {
			return fmt.Errorf("read segment %s: got %d bytes at offset %d, expected %d", name, len(b), from-first, to-from)
		}
		if err := fo.writeSegment(dir, name, size, from-first, b, uint64(mine.End)-min(first, uint64(mine.End))); err != nil {
			return err
		}
	}
	return atomicfile.SyncDir(dir)
}

// writeSegment writes b at offset off. Bytes below have must match the existing ones, or the
// two nodes have diverged.
func (fo *Follower) writeSegment(dir, name string, size, off uint64, b []byte, have uint64) error {
	return fo.User.As(func() error { return writeSegmentFile(dir, name, size, off, b, have) })
}

func writeSegmentFile(dir, name string, size, off uint64, b []byte, have uint64) error {
	path := filepath.Join(dir, name)
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	fresh := errors.Is(err, fs.ErrNotExist)
	if fresh {
		path += ".fetched"
		f, err = os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	}
	if err != nil {
		return err
	}
	err = func() error {
		if !fresh && have > off {
			was := make([]byte, min(have-off, uint64(len(b))))
			if _, err := f.ReadAt(was, int64(off)); err != nil {
				return err
			}
			if !bytes.Equal(was, b[:len(was)]) {
				return fmt.Errorf("segment %s differs from the local copy", name)
			}
		}
		if fresh {
			if err := f.Truncate(int64(size)); err != nil {
				return err
			}
		}
		if rest := len(b) % wal.PageSize; rest != 0 {
			b = append(b, make([]byte, wal.PageSize-rest)...) // stale bytes must not seen like a continuation
		}
		if _, err := f.WriteAt(b, int64(off)); err != nil {
			return err
		}
		return f.Sync()
	}()
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("write fetched WAL: %w", err)
	}
	if fresh {
		return os.Rename(path, filepath.Join(dir, name))
	}
	return nil
}
