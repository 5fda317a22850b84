package standby

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// streamStartWait is how long streaming may take to start before the slot is created.
const streamStartWait = 500 * time.Millisecond

// upstreamWait is how long the start of a standby waits for its upstream.
const upstreamWait = time.Second

// awaitUpstream briefly waits for the upstream's promotion and creates the slot. A standby
// that starts earlier fails to stream and has to retry.
func (fo *Follower) awaitUpstream(ctx context.Context, at peer.Endpoint, cred certs.Credential, slot string) {
	ctx, end := context.WithTimeout(ctx, upstreamWait)
	defer end()
	c, err := fo.peers.Dial(ctx, at, cred, false)
	if err != nil {
		return
	}
	defer session.Close(c)
	for recovering := true; recovering; {
		if err := c.QueryRow(ctx, "SELECT pg_is_in_recovery()").Scan(&recovering); err != nil {
			return
		}
		if recovering && !wait.Sleep(ctx, 20*time.Millisecond) {
			return
		}
	}
	if err := fo.peers.CreateSlot(ctx, at, cred, slot); err != nil {
		fo.Log.Info("cannot create replication slot on upstream yet", "slot", slot, "error", err)
	}
}

// supervise watches a new stream in the background. It creates the slot if needed, and calls
// lacking if the upstream no longer has the required WAL.
func (fo *Follower) supervise(p fenceToken, x cluster.Follow, at peer.Endpoint, cred certs.Credential, lacking func()) {
	seq := fo.upstream.BeginSupervision()
	fo.Background.Go(func() {
		defer fo.upstream.EndSupervision(seq)
		// The slot usually exists. Waiting for the stream is cheaper for a just-promoted
		// upstream than another TLS connection.
		if !wait.Sleep(p.ctx, streamStartWait) {
			return
		}
		slot := pgname.Slot(x.Name)
		made, _ := fo.isStreaming(p.ctx)
		fo.catchUp.Ensure(p.ctx, seq, x, made)
		waits := ""
		for backoff := time.Duration(0); ; backoff = 300 * time.Millisecond {
			if !wait.Sleep(p.ctx, backoff) || !fo.upstream.IsCurrent(seq) {
				return
			}
			if !made {
				err := fo.peers.CreateSlot(p.ctx, at, cred, slot)
				made = err == nil
				if err != nil && p.ctx.Err() == nil {
					fo.Log.Info("cannot create replication slot on upstream yet", "slot", slot, "error", err)
				}
				continue
			}
			s, ok := fo.isStreaming(p.ctx)
			fo.catchUp.Ensure(p.ctx, seq, x, s)
			if was := waits; !ok { // not accepting connections yet
				if waits = fo.postmaster.AwaitedSegment(); waits != "" && waits == was {
					fo.checkSegment(p.ctx, at, cred, waits)
				}
			}
			if fo.upstream.LacksWAL() && !s {
				lacking()
			}
			if !ok || s {
				fo.upstream.SetLacksWAL(fo.upstream.LacksWAL() && !s)
				backoff = time.Second
				if s {
					backoff = pulse.Next(time.Now(), backoff)
				}
				if !wait.Sleep(p.ctx, backoff) {
					return
				}
				continue
			}
			if !fo.upstream.IsCurrent(seq) {
				return
			}
			if made = fo.diagnoseStream(p.ctx, at, cred, slot); !made {
				continue
			}
			if !wait.Sleep(p.ctx, time.Second) {
				return
			}
		}
	})
}

// isStreaming reports whether a walreceiver streams; ok is false if unknown. The status column
// alone says "streaming" even before the receiver asks for its slot.
func (fo *Follower) isStreaming(ctx context.Context) (yes, ok bool) {
	ctx, end := context.WithTimeout(ctx, time.Second)
	defer end()
	err := fo.sessions.WithSpare(ctx, func(c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming' AND written_lsn IS NOT NULL)").Scan(&yes)
	})
	return yes, err == nil
}

// diagnoseStream requests the next WAL as a walreceiver would, to learn why streaming fails.
// It returns false if the slot must be recreated.
func (fo *Follower) diagnoseStream(ctx context.Context, at peer.Endpoint, cred certs.Credential, slot string) (slotGood bool) {
	rep := fo.walCache.LastReport()
	if rep.SegSize == 0 {
		return true
	}
	ctx, end := context.WithTimeout(ctx, 3*time.Second)
	defer end()
	c, err := fo.peers.Dial(ctx, at, cred, true)
	if err != nil {
		return true
	}
	defer func() { _ = c.PgConn().Conn().Close() }() // a streaming connection cannot be closed gracefully
	from := uint64(rep.End) / rep.SegSize * rep.SegSize
	tl := rep.History[len(rep.History)-1].Timeline
	err = startStream(ctx, c, slot, cluster.LSN(from), tl)
	switch pgsession.SQLState(err) {
	case undefinedFile:
		fo.noteMissingWAL(err)
	case "55000":
		// The slot exceeded max_slot_wal_keep_size and was invalidated.
		if err := fo.peers.DropSlot(ctx, at, cred, slot); err != nil {
			fo.Log.Warn("cannot drop invalidated replication slot", "slot", slot, "error", err)
		}
		return false
	case "42704":
		return false
	}
	return true
}

// undefinedFile is the SQLSTATE for a removed WAL segment.
const undefinedFile = "58P01"

// noteMissingWAL asks for a clone, unless a catch-up may still supply the WAL.
func (fo *Follower) noteMissingWAL(err error) {
	steps, _ := change.PlanRebuild(change.RebuildFacts{Need: change.NeedsWAL, CatchUp: fo.catchUp.Facts()})
	if !slices.Contains(steps, change.RequestClone) {
		return
	}
	fo.Log.Warn("the upstream no longer has the WAL that this standby needs", "error", err)
	fo.upstream.SetLacksWAL(true)
}

// checkSegment asks whether the upstream still has a segment.
func (fo *Follower) checkSegment(ctx context.Context, at peer.Endpoint, cred certs.Credential, name string) {
	size := fo.walCache.LastReport().SegSize
	seg, ok := wal.ParseSegment(name, size)
	if !ok {
		return
	}
	ctx, end := context.WithTimeout(ctx, 3*time.Second)
	defer end()
	c, err := fo.peers.Dial(ctx, at, cred, true)
	if err != nil {
		return
	}
	defer func() { _ = c.PgConn().Conn().Close() }()
	if err := startStream(ctx, c, "", cluster.LSN(seg.Start), seg.Timeline); pgsession.SQLState(err) == undefinedFile {
		fo.noteMissingWAL(err)
	}
}

// startStream asks for WAL and reads until the first of it comes, or an error.
func startStream(ctx context.Context, c *pgx.Conn, slot string, from cluster.LSN, tl cluster.Timeline) error {
	if d, ok := ctx.Deadline(); ok {
		_ = c.PgConn().Conn().SetDeadline(d)
	}
	q := "START_REPLICATION "
	if slot != "" {
		q += `SLOT "` + slot + `" `
	}
	f := c.PgConn().Frontend()
	f.SendQuery(&pgproto3.Query{String: q + "PHYSICAL " + wal.Text(from) + " TIMELINE " + strconv.FormatUint(uint64(tl), 10)})
	if err := f.Flush(); err != nil {
		return err
	}
	for {
		m, err := f.Receive()
		if err != nil {
			return err
		}
		switch m := m.(type) {
		case *pgproto3.ErrorResponse:
			return pgconn.ErrorResponseToPgError(m)
		case *pgproto3.CopyData:
			if strings.HasPrefix(string(m.Data), "w") {
				return nil
			}
		case *pgproto3.CopyDone, *pgproto3.CommandComplete, *pgproto3.ReadyForQuery:
			return nil
		}
	}
}
