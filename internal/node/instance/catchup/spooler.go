package catchup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// ArchivedWALFunc visits the archive's complete segments from from up to to, along h. Its error
// wraps ErrNoCatchUp if trying again would not help.
type ArchivedWALFunc func(ctx context.Context, h xlog.History, from, to wal.LSN, visit func(wal.Segment, []byte) error) error

// ErrNoCatchUp means that a standby which lacks WAL must be cloned.
var ErrNoCatchUp = errors.New("cannot catch up")

const (
	spoolInterval   = 100 * time.Millisecond // while there is nothing to fetch
	spoolRetry      = time.Second
	hopelessRetry   = 10 * time.Second
	spoolReadChunk  = 4 << 20
	spoolTimeout    = 30 * time.Second // for one query
	maxSlotRetained = 512 << 20
	// A clone is quicker than replaying more WAL than this and than the database's size.
	maxCatchUpWAL = 2 << 30
)

// spooler receives WAL for a standby whose walreceiver cannot: Postgres starts that only once it
// has replayed all local WAL, and the primary may have removed what follows. The spooler reads
// files and connects under a tool's name, so it never acknowledges a commit.
type spooler struct {
	*pgenv.Env
	peers    *peer.Client
	walFiles *localwal.Files
	archive  ArchivedWALFunc // may be nil
	spool    walSpool
	upstream cluster.NodeID
	reserved func() int64 // disk space that a running copy still needs; may be nil

	needed      atomic.Uint64 // the first position that is not in pg_wal; 0: where the slot stands
	primaryEnd  atomic.Uint64
	fetchedAt   atomic.Int64           // nanoseconds since processStart
	fromArchive atomic.Bool            // the latest segment came from there
	verified    atomic.Bool            // what an earlier spooler left may be used
	hopeless    atomic.Bool            // the last attempt ended with ErrNoCatchUp
	failure     atomic.Pointer[string] // why the last attempt failed, or nil

	// Used only by run.
	conn        *pgx.Conn
	at          peer.Endpoint
	cred        certs.Credential
	first, next wal.LSN
	replayPays  bool // the WAL to replay was weighed against a clone
}

// primaryWAL is what the upstream says of its WAL and of this node's slot.
type primaryWAL struct {
	history   xlog.History
	end, size wal.LSN
	system    uint64
	retained  wal.LSN // how much WAL is left to the slot
	restart   wal.LSN // 0 if the slot is missing
	lost      bool
	active    bool // a walreceiver uses the slot
	awaited   bool // logical consumers take the slot's position for an acknowledgement
}

// run fills the spool until ctx ends.
func (sp *spooler) run(ctx context.Context) {
	defer sp.disconnect()
	for logged := ""; ; {
		pause, err := sp.step(ctx)
		sp.hopeless.Store(errors.Is(err, ErrNoCatchUp))
		if err == nil {
			sp.failure.Store(nil)
		} else if ctx.Err() == nil {
			sp.failure.Store(new(err.Error()))
			sp.disconnect()
			pause = spoolRetry
			if sp.hopeless.Load() {
				pause = hopelessRetry
			}
			if err.Error() != logged {
				logged = err.Error()
				sp.Log.Info("cannot fetch WAL ahead of replay", "error", err)
			}
		}
		if !wait.Sleep(ctx, pause) {
			return
		}
	}
}

func (sp *spooler) disconnect() {
	if sp.conn != nil {
		session.Close(sp.conn)
		sp.conn = nil
	}
}

// step fetches the next WAL if the primary has lost it or soon could, and returns how long to pause.
func (sp *spooler) step(ctx context.Context) (time.Duration, error) {
	p, err := sp.askPrimary(ctx)
	if err != nil {
		return 0, err
	}
	sp.primaryEnd.Store(uint64(p.end))
	sp.first = cmp.Or(sp.first, p.restart)
	if needed := wal.LSN(sp.needed.Load()); needed != 0 {
		sp.first = needed
	}
	if !sp.verified.Load() {
		if err := sp.verifySpool(ctx, p); err != nil {
			return 0, err
		}
	}
	if p.active {
		return spoolInterval, nil
	}
	seg := p.history.Segment(max(sp.next, sp.first), p.size)
	for sp.spool.has(seg) {
		seg = p.history.Segment(seg.End, p.size)
	}
	sp.next = seg.Start
	if err := sp.moveSlot(ctx, p); err != nil {
		sp.Log.Debug("cannot advance replication slot on upstream", "error", err) // the walreceiver may have just taken it
	}
	if sp.first == 0 || seg.End > p.end || !sp.hasRoom(seg) {
		return spoolInterval, nil
	}
	switch head, err := sp.readPrimary(ctx, seg, wal.PageSize); {
	case err != nil:
		return 0, err
	case head == nil:
		return 0, sp.fetchArchived(ctx, p, seg)
	case seg.End+p.retained > p.end: // the walreceiver takes over from here
		return spoolInterval, nil
	}
	data, err := sp.readPrimary(ctx, seg, seg.Size())
	if err != nil || data == nil {
		return 0, err
	}
	sp.fromArchive.Store(false)
	return 0, sp.store(p, seg, data)
}

const primaryWALSQL = `SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint, left(pg_walfile_name(pg_current_wal_flush_lsn()), 8),
	pg_size_bytes(current_setting('wal_segment_size')), (pg_control_system()).system_identifier,
	pg_size_bytes(current_setting('max_slot_wal_keep_size')), coalesce(s.restart_lsn - '0/0', 0)::bigint,
	coalesce(s.wal_status = 'lost', false), coalesce(s.active, false),
	strpos(coalesce(current_setting('synchronized_standby_slots', true), ''), $1::text) > 0
	FROM (SELECT) x LEFT JOIN pg_replication_slots s ON s.slot_name = $1::text`

func (sp *spooler) askPrimary(ctx context.Context) (p primaryWAL, err error) {
	ctx, cancel := context.WithTimeout(ctx, spoolTimeout)
	defer cancel()
	if sp.conn == nil {
		if sp.at, sp.cred, err = sp.peers.Resolve(ctx, sp.upstream); err != nil {
			return p, err
		}
		if sp.conn, err = sp.peers.Dial(ctx, sp.at, sp.cred, false); err != nil {
			return p, err
		}
	}
	var timeline string
	var system, slotCap int64
	if err := sp.conn.QueryRow(ctx, primaryWALSQL, sp.spool.slot).Scan(&p.end, &timeline, &p.size, &system, &slotCap, &p.restart, &p.lost, &p.active, &p.awaited); err != nil {
		return p, fmt.Errorf("query Postgres on %s: %w", sp.upstream, err)
	}
	p.system, p.retained = uint64(system), maxSlotRetained
	if slotCap > 0 {
		p.retained = wal.LSN(min(maxSlotRetained, slotCap/4))
	}
	if p.history, err = sp.walFiles.Chain(); err != nil {
		return p, err
	}
	if len(p.history) == 0 { // it is saved before each follow and clone
		return p, fmt.Errorf("%w: the cluster's timeline history could not be saved", ErrNoCatchUp)
	}
	if fmt.Sprintf("%08X", p.history.Timeline()) != timeline {
		return p, fmt.Errorf("%s is not on the cluster's newest timeline", sp.upstream)
	}
	return p, nil
}

// verifySpool removes what is not needed or not of the cluster's history. A primary that was
// reverted to an image may have written other WAL under the same names.
func (sp *spooler) verifySpool(ctx context.Context, p primaryWAL) error {
	last, err := sp.spool.prune(uint64(p.size), func(seg wal.Segment) bool {
		return seg.End > sp.first && seg == p.history.Segment(seg.Start, p.size)
	})
	if err == nil && last.End != 0 {
		var ours, theirs []byte
		if ours, err = sp.ReadAsPostgres(sp.spool.path(last)); err == nil {
			theirs, err = sp.readPrimary(ctx, last, last.Size())
		}
		if err == nil && (last.End > p.end || theirs != nil && !bytes.HasPrefix(theirs, last.WithoutPadding(ours))) {
			sp.Log.Warn("discarding WAL that was received ahead of replay: the primary has other WAL", "segment", last.Name())
			_, err = sp.spool.prune(uint64(p.size), func(wal.Segment) bool { return false })
		}
	}
	sp.verified.Store(err == nil)
	return err
}

// readPrimary returns the first n bytes of a segment, or nil if the primary has removed it.
func (sp *spooler) readPrimary(ctx context.Context, seg wal.Segment, n wal.LSN) ([]byte, error) {
	data := make([]byte, 0, n)
	for len(data) < int(n) {
		ctx, cancel := context.WithTimeout(ctx, spoolTimeout)
		chunk, err := peer.RemoteWAL{Conn: sp.conn}.Read(ctx, seg.Name(), int64(len(data)), min(spoolReadChunk, int64(n)-int64(len(data))))
		cancel()
		if err != nil {
			return nil, fmt.Errorf("read segment %s on %s: %w", seg.Name(), sp.upstream, err)
		}
		if len(chunk) == 0 {
			return nil, nil
		}
		data = append(data, chunk...)
	}
	return data, nil
}

// fetchArchived fetches the segments from first up to the oldest that the primary has.
func (sp *spooler) fetchArchived(ctx context.Context, p primaryWAL, first wal.Segment) error {
	if sp.archive == nil {
		return fmt.Errorf("%w: %s has removed segment %s", ErrNoCatchUp, sp.upstream, first.Name())
	}
	to, err := sp.planArchived(ctx, p, first)
	if err != nil {
		return err
	}
	err = sp.archive(ctx, p.history, first.Start, to, func(seg wal.Segment, data []byte) error {
		if seg == first {
			sp.Log.Info("catching up from the archive", "from", first.Name(), "wal_mb", uint64(to-first.Start)>>20)
		}
		sp.fromArchive.Store(true)
		if err := wait.Until(ctx, spoolInterval, func() bool { return sp.hasRoom(seg) }); err != nil {
			return err
		}
		return sp.store(p, seg, data)
	})
	if err != nil {
		return fmt.Errorf("%s has removed segment %s: %w", sp.upstream, first.Name(), err)
	}
	return nil
}

// planArchived returns where the WAL that only the archive has ends.
func (sp *spooler) planArchived(ctx context.Context, p primaryWAL, first wal.Segment) (wal.LSN, error) {
	ctx, cancel := context.WithTimeout(ctx, spoolTimeout)
	defer cancel()
	rows, _ := sp.conn.Query(ctx, "SELECT pg_ls_dir('pg_wal', true, false)")
	to, name := p.end.Floor(p.size), ""
	_, err := pgx.ForEachRow(rows, []any{&name}, func() error {
		if seg, ok := wal.ParseSegment(name, uint64(p.size)); ok && seg.Start > first.Start && seg == p.history.Segment(seg.Start, p.size) {
			to = min(to, seg.Start)
		}
		return nil
	})
	if err != nil {
		return 0, fmt.Errorf("list WAL on %s: %w", sp.upstream, err)
	}
	for seg := first; seg.Start < to; seg = p.history.Segment(seg.End, p.size) {
		if sp.spool.has(seg) {
			to = seg.Start
		}
	}
	if missing := int64(to - first.Start); !sp.replayPays && missing > maxCatchUpWAL {
		var size int64
		if sp.conn.QueryRow(ctx, "SELECT sum(pg_database_size(oid))::bigint FROM pg_database").Scan(&size) == nil && missing > size {
			return 0, fmt.Errorf("%w: a clone of %d MB is quicker than replaying %d MB of WAL", ErrNoCatchUp, size>>20, missing>>20)
		}
	}
	sp.replayPays = true
	return to, nil
}

func (sp *spooler) hasRoom(seg wal.Segment) bool {
	free, err := diskspace.FreeFor(spoolRoot(sp.Env))
	if sp.reserved != nil {
		free -= sp.reserved()
	}
	from := min(max(sp.first, wal.LSN(sp.needed.Load())), seg.Start)
	return err == nil && spoolHasRoom(int64(seg.Start-from), int64(seg.Size()), free)
}

func (sp *spooler) store(p primaryWAL, seg wal.Segment, data []byte) error {
	if len(data) != int(seg.Size()) || !wal.StartsSegment(data, seg, p.system) {
		return fmt.Errorf("%w: segment %s is incomplete or of another cluster", ErrNoCatchUp, seg.Name())
	}
	if err := localwal.MayRestore(p.history, seg.Name(), uint64(seg.Size())); err != nil {
		return err
	}
	if err := sp.spool.put(seg, data); err != nil {
		return fmt.Errorf("store segment %s: %w", seg.Name(), err)
	}
	sp.next = seg.End
	sp.hopeless.Store(false)
	sp.failure.Store(nil)
	sp.fetchedAt.Store(int64(time.Since(processStart)))
	return nil
}

// moveSlot lets the primary remove what is spooled, except the last segment, which verifySpool
// compares. It recreates a lost slot.
func (sp *spooler) moveSlot(ctx context.Context, p primaryWAL) error {
	if p.lost {
		return sp.peers.DropSlot(ctx, sp.at, sp.cred, sp.spool.slot)
	}
	if p.restart == 0 {
		return sp.peers.CreateSlot(ctx, sp.at, sp.cred, sp.spool.slot)
	}
	if p.awaited || sp.next <= p.restart+p.size || !sp.spool.has(p.history.Segment(sp.next-p.size, p.size)) {
		return nil
	}
	update := [34]byte{'r'} // then the written, flushed and applied LSN, the time, and a flag
	binary.BigEndian.PutUint64(update[9:], uint64(sp.next-p.size))
	return sp.peers.SendFeedback(ctx, sp.at, sp.cred, sp.spool.slot, update[:])
}

// StartSpool receives WAL through slot until stop is called. reserved returns the disk space that
// must stay free for a copy that is under way.
func (cu *Manager) StartSpool(ctx context.Context, upstream cluster.NodeID, slot string, reserved func() int64) (stop func()) {
	sp := &spooler{Env: cu.Env, peers: cu.peers, walFiles: cu.walFiles, archive: cu.archive, spool: walSpool{cu.Env, slot}, upstream: upstream, reserved: reserved}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() { defer close(done); sp.run(ctx) }()
	return func() { cancel(); <-done }
}
