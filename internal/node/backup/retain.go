package backup

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"os"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Nothing streams from these slots. They only keep WAL that is not archived yet.
const (
	archiveSlot = "holdfast_archive"
	commandSlot = "holdfast_archive_command"
)

const retainTimeout = 30 * time.Second

// retainWAL keeps the slots at the positions that the primary has archived. Without an archive
// it does no I/O.
func (s *Service) retainWAL(ctx context.Context) {
	builtIn, users := &slot{Service: s, name: archiveSlot}, &slot{Service: s, name: commandSlot}
	command := &commandWatcher{Service: s, slot: users}
	var saved api.ArchiveStatus
	for tick(ctx, nil) {
		ctx, cancel := context.WithTimeout(ctx, retainTimeout)
		state := s.State()
		s.learnPositions(ctx, state)
		s.Alarms.Set(alarm.ArchiveCommandFailing, command.check(ctx, state))
		st := s.Status()
		s.saveFindings(st, &saved)
		s.saveStarts(st.Starts)
		answer := s.obeyRelease(state.Postgres, builtIn, users)
		released := builtIn.maintain(ctx, state.Postgres, st.URL != "", st.ArchivedLSN)
		if _, t := s.current(); released && t != nil {
			t.releasedAt.Store(&st.ArchivedLSN)
		}
		users.maintain(ctx, state.Postgres, st.Command, st.CommandLSN)
		answer()
		cancel()
	}
}

// learnPositions copies what the primary knows of the archive.
func (s *Service) learnPositions(ctx context.Context, state State) {
	c, _ := s.current()
	own, primary := s.Status(), state.ClusterState.Primary.Node
	theirs, err := own, error(nil)
	if primary != s.Self && (own.URL != "" || own.Command) && !state.ClusterState.Electing() {
		theirs, err = s.statusOf(ctx, primary)
	} else if primary != s.Self {
		s.markInUse()
		return
	}
	if err != nil {
		return
	}
	s.markInUse(slices.DeleteFunc([]string{c.URL, c.CopyTo.URL}, func(url string) bool { return !usesArchive(theirs, clusterURL(url, s.Cluster)) })...)
	// A major upgrade gives the archive a new name, which the members learn one by one.
	s.abandoned.Store(theirs.URL != own.URL && (own.InUse || own.ArchivedLSN != 0) && !state.ClusterState.Upgrade.Active())
	s.share(func(x *api.SharedArchiveStatus) {
		if s.settings != c {
			return
		} else if primary == s.Self {
			x.ArchivedLSN = own.ArchivedLSN // outlives the term
			return
		}
		command, copied := cmp.Or(theirs.CommandLSN, x.CommandLSN), x.LastCopy
		if theirs.URL == own.URL && theirs.ArchivedLSN != 0 {
			*x, s.coldSince = theirs.SharedArchiveStatus, time.Time{}
		} else if theirs.URL == own.URL && theirs.Diverged != nil {
			x.Diverged = theirs.Diverged
		}
		if n := len(theirs.Starts); n > 0 && !slices.Contains(x.Starts, theirs.Starts[n-1]) {
			x.Starts = theirs.Starts // a switchover may follow the first upload at once
		}
		x.CommandLSN = command
		if theirs.CopyURL != own.CopyURL {
			x.LastCopy = copied
		}
		if theirs.LagSeconds != nil {
			s.primary, s.heard, s.active = primaryStatus{theirs, state.ClusterState.Timeline}, time.Now(), time.Now()
		}
	})
}

// slot maintains one retention slot. Only retainWAL's goroutine uses it.
type slot struct {
	*Service
	name string

	settled   xlog.LSN // the target that needs no more work
	retryAt   time.Time
	lastError string
	consent   bool // to release the WAL, for one round
}

// maintain creates, moves or drops the slot. It reports whether held WAL had to be released.
func (sl *slot) maintain(ctx context.Context, pg cluster.Postgres, wanted bool, target xlog.LSN) (released bool) {
	defer func() { sl.consent = false }()
	i := slices.IndexFunc(pg.Slots, func(x cluster.Slot) bool { return x.Name == sl.name })
	if !pg.Running || pg.Foreign {
		sl.settled = 0 // a crash can set the slot back
		return false
	}
	if !wanted && i < 0 || time.Now().Before(sl.retryAt) {
		return false
	}
	released = wanted && i >= 0 && (pg.Slots[i].Lost || sl.consent || sl.fillsDisk(pg.Slots[i].Kept))
	if wanted && i >= 0 && !released && target == sl.settled {
		return false
	}
	c, err := sl.Postgres.Connect(ctx)
	if err != nil {
		return false // the agent reports a server that does not answer
	}
	defer closeConn(c)
	switch {
	case !wanted:
		err = sl.drop(ctx, c)
	case released:
		if !pg.Slots[i].Lost || !sl.hasUnarchived(ctx, c, pg, target) {
			sl.Log.Error("releasing unarchived WAL", "slot", sl.name, "over_slot_cap", pg.Slots[i].Lost, "by_command", sl.consent)
		}
		if err = sl.drop(ctx, c); err == nil && !pg.Slots[i].Lost {
			_, err = c.Exec(ctx, "CHECKPOINT") // removes the WAL
		}
		err = errors.Join(err, sl.move(ctx, c, 0))                      // the slot must exist in any case
		sl.settled, sl.retryAt = target, time.Now().Add(3*tickInterval) // pg.Slots is polled
	default:
		err = sl.move(ctx, c, target)
	}
	if err != nil && err.Error() != sl.lastError {
		sl.lastError = err.Error()
		sl.Log.Warn("cannot maintain the slot for unarchived WAL", "slot", sl.name, "error", err)
	}
	return released
}

// hasUnarchived reports whether all WAL from target on is here or yet to come. A standby that
// catches up loses the slot although it does.
func (sl *slot) hasUnarchived(ctx context.Context, c *pgx.Conn, pg cluster.Postgres, target xlog.LSN) bool {
	var size xlog.LSN
	return target != 0 && (xlog.LSN(pg.End) <= target || c.QueryRow(ctx, "SELECT "+segmentSizeSQL).Scan(&size) == nil && sl.hasSegment(target, size))
}

// fillsDisk reports whether Postgres is about to crash for the WAL that a slot keeps. Writes are
// refused long before, but reads can write WAL too.
func (sl *slot) fillsDisk(kept int64) bool {
	free, size, err := diskspace.Stat(sl.walDir())
	return err == nil && kept >= 64<<20 && diskspace.Disk{Free: free, Size: size}.Exhausted()
}

// ReleaseWAL gives up this member's unarchived WAL, and returns its size. The archive gets a gap.
func (s *Service) ReleaseWAL(ctx context.Context) (kept int64, err error) {
	done := make(chan int64, 1)
	select {
	case s.releases <- done:
		return <-done, nil
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
}

// obeyRelease makes the slots release their WAL in this round, if ReleaseWAL waits. The round ends with answer.
func (s *Service) obeyRelease(pg cluster.Postgres, slots ...*slot) (answer func()) {
	select {
	case done := <-s.releases:
		var kept int64
		for _, sl := range slots {
			if i := slices.IndexFunc(pg.Slots, func(x cluster.Slot) bool { return x.Name == sl.name }); i >= 0 {
				sl.consent, sl.retryAt, kept = true, time.Time{}, max(kept, pg.Slots[i].Kept)
			}
		}
		return func() { done <- kept }
	default:
		return func() {}
	}
}

func (sl *slot) drop(ctx context.Context, c *pgx.Conn) error {
	_, err := c.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1", sl.name)
	return err
}

// position creates the slot if needed, and returns where it stands and the segment size.
func (sl *slot) position(ctx context.Context, c *pgx.Conn) (at, size xlog.LSN, err error) {
	_, err = c.Exec(ctx, "SELECT pg_create_physical_replication_slot($1, true) WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1)", sl.name)
	if err == nil {
		err = c.QueryRow(ctx, "SELECT coalesce(restart_lsn - '0/0', 0)::bigint, "+segmentSizeSQL+" FROM pg_replication_slots WHERE slot_name = $1", sl.name).Scan(&at, &size)
	}
	return at, size, err
}

func (sl *slot) move(ctx context.Context, c *pgx.Conn, target xlog.LSN) error {
	at, size, err := sl.position(ctx, c)
	reached := true
	switch {
	case err != nil || target == 0:
	case at < target: // a standby stops at its replay position
		err = c.QueryRow(ctx, "SELECT end_lsn >= $2::text::pg_lsn FROM pg_replication_slot_advance($1, $2::text::pg_lsn)", sl.name, target.String()).Scan(&reached)
	case at.Floor(size) > target && sl.hasSegment(target, size):
		err = sl.moveBack(ctx, c.Config(), target)
	}
	if err == nil && reached {
		sl.settled = target
	}
	return err
}

func (sl *slot) hasSegment(lsn, size xlog.LSN) bool {
	entries, _ := os.ReadDir(sl.walDir())
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		segment, ok := wal.ParseSegment(e.Name(), uint64(size))
		return ok && segment.Start == lsn.Floor(size)
	})
}

// moveBack sets the slot to an earlier position, which only a stream's feedback can do.
// pg_rewind deletes slots, and a new one starts at the last checkpoint.
func (sl *slot) moveBack(ctx context.Context, server *pgx.ConnConfig, target xlog.LSN) error {
	conn, err := pgsession.Open(ctx, server, "replication", "database", "wal_sender_timeout", "0",
		"application_name", "holdfast.retain") // never a synchronous standby's name
	if err != nil {
		return err
	}
	defer closeConn(conn)
	c := conn.PgConn()
	system, err := c.Exec(ctx, "IDENTIFY_SYSTEM").ReadAll()
	if err != nil {
		return err
	}
	f := c.Frontend()
	f.Send(&pgproto3.Query{String: "START_REPLICATION SLOT " + sl.name + " PHYSICAL " + string(system[0].Rows[0][2])})
	for {
		if err := f.Flush(); err != nil {
			return err
		}
		message, err := c.ReceiveMessage(ctx)
		if err != nil {
			return err
		}
		switch m := message.(type) {
		case *pgproto3.CopyBothResponse:
			update := [34]byte{'r'} // then written, flushed and applied LSN, time, and a flag
			binary.BigEndian.PutUint64(update[9:], uint64(target))
			f.Send(&pgproto3.CopyData{Data: update[:]})
			f.Send(&pgproto3.CopyDone{})
		case *pgproto3.ErrorResponse:
			return pgconn.ErrorResponseToPgError(m)
		case *pgproto3.ReadyForQuery:
			return nil
		}
	}
}
