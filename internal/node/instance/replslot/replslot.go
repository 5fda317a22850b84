// Package replslot maintains members' replication slots, and synchronizes logical slots to standbys.
package replslot

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// Manager maintains members' replication slots on the local server.
type Manager struct {
	*pgenv.Env
	config     *pgconf.Config
	postmaster *postmaster.Postmaster
	sessions   *session.Sessions

	createMu sync.Mutex // serializes slot creation

	mu     sync.Mutex
	wanted map[cluster.NodeID]cluster.Member
}

// New does no I/O.
func New(en *pgenv.Env, config *pgconf.Config, pm *postmaster.Postmaster, ss *session.Sessions) *Manager {
	return &Manager{Env: en, config: config, postmaster: pm, sessions: ss,
		wanted: map[cluster.NodeID]cluster.Member{}}
}

// Ensure keeps a physical slot for a member and drops those of the node's earlier
// incarnations. The latest request for a node wins.
func (sm *Manager) Ensure(x cluster.EnsureSlot) worker.Task {
	sm.mu.Lock()
	sm.wanted[x.Member.Node] = x.Member
	sm.mu.Unlock()
	return worker.Task{Rest: func(ctx context.Context) cluster.Done {
		ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
		defer cancel()
		sm.createMu.Lock()
		defer sm.createMu.Unlock()
		sm.mu.Lock()
		late := sm.wanted[x.Member.Node] != x.Member
		sm.mu.Unlock()
		if late {
			return cluster.Done{}
		}
		err := sm.sessions.WithNew(ctx, func(c *pgx.Conn) error { return createMemberSlot(ctx, c, x.Member) })
		if err != nil && sm.postmaster.Current() != nil && pgsession.SQLState(err) != session.CannotConnectNow && !errors.Is(err, session.ErrNotListening) { // the core retries once the server answers
			sm.Log.Warn("cannot create replication slot", "member", x.Member, "error", err)
		}
		sm.PollNow()
		return cluster.Done{OK: err == nil}
	}}
}

// createMemberSlot creates a member's slot, or recreates a lost one. It reserves WAL at once,
// before the member connects.
func createMemberSlot(ctx context.Context, c *pgx.Conn, m cluster.Member) error {
	rows, err := c.Query(ctx, "SELECT slot_name, coalesce(wal_status, '') = 'lost', active FROM pg_replication_slots WHERE slot_type = 'physical'")
	if err != nil {
		return err
	}
	type slot struct {
		name         string
		lost, active bool
	}
	have, err := pgx.CollectRows(rows, func(r pgx.CollectableRow) (s slot, err error) {
		err = r.Scan(&s.name, &s.lost, &s.active)
		return s, err
	})
	if err != nil {
		return err
	}
	name, there := pgname.Slot(m), false
	for _, s := range have {
		owner, ours := pgname.ParseSlot(s.name)
		switch {
		case !ours || owner.Node != m.Node:
			continue
		case s.name == name && !s.lost:
			there = true
		case !s.active: // lost, or of an earlier incarnation
			if _, err := c.Exec(ctx, "SELECT pg_drop_replication_slot($1)", s.name); err != nil {
				return fmt.Errorf("drop slot %s: %w", s.name, err)
			}
		}
	}
	if there {
		return nil
	}
	if _, err := c.Exec(ctx, "SELECT pg_create_physical_replication_slot($1, true)", name); err != nil {
		return fmt.Errorf("create slot %s: %w", name, err)
	}
	return nil
}

// AdvanceOnStandby advances members' slots on a standby, where nothing streams from them. The
// retained WAL serves followers after a promotion; a member further behind is recloned.
func (sm *Manager) AdvanceOnStandby(ctx context.Context, c *pgx.Conn, slots []cluster.Slot) {
	keep := sm.standbyRetention()
	for _, s := range slots {
		if s.Member.Incarnation == 0 || s.Lost || s.Kept <= keep {
			continue
		}
		// Never advance past the redo point: that WAL is kept anyway, and a former primary needs it to rewind.
		var replayed, redo int64
		err := c.QueryRow(ctx, "SELECT (pg_last_wal_replay_lsn() - '0/0')::bigint, (redo_lsn - '0/0')::bigint FROM pg_control_checkpoint()").Scan(&replayed, &redo)
		if err == nil {
			_, err = c.Exec(ctx, `SELECT pg_replication_slot_advance(slot_name, $2::text::pg_lsn) FROM pg_replication_slots
				WHERE slot_name = $1 AND active_pid IS NULL AND restart_lsn < $2::text::pg_lsn`,
				s.Name, wal.LSN(min(replayed-keep/2, redo)).String())
		}
		if err != nil {
			sm.Log.Warn("cannot advance replication slot", "slot", s.Name, "error", err)
			return
		}
	}
}

// DropForSpace drops slots of absent members that retain more WAL than a nearly full primary
// has free. Those members can be recloned; otherwise one host's disk after another would fill.
func (sm *Manager) DropForSpace(ctx context.Context, c *pgx.Conn, slots []cluster.Slot, free, size int64) {
	if free > max(8*diskspace.MinFree, size/20) { // leave a margin for the checkpoint that removes the WAL
		return
	}
	dropped, waitedFor := false, sm.config.WantedSSN()
	for _, s := range slots {
		if s.Member.Incarnation == 0 || s.Kept <= free || strings.Contains(waitedFor, pgname.Member(sm.Cluster, s.Member)) {
			continue
		}
		var n int
		err := c.QueryRow(ctx, "SELECT count(pg_drop_replication_slot(slot_name)) FROM pg_replication_slots WHERE slot_name = $1 AND active_pid IS NULL", s.Name).Scan(&n)
		if err != nil || n > 0 {
			sm.Log.Warn("disk nearly full, dropping replication slot of disconnected member", "slot", s.Name, "held_mb", s.Kept>>20, "free_mb", free>>20, "error", err)
		}
		dropped = dropped || n > 0
	}
	if dropped {
		sm.Background.Go(func() { // which removes the WAL
			if err := sm.sessions.Exec(sm.Lifetime, "CHECKPOINT"); err != nil && sm.Lifetime.Err() == nil {
				sm.Log.Warn("checkpoint to free disk space failed", "error", err)
			}
		})
	}
}

// standbyRetention is how much WAL a standby keeps for another member, bytes.
func (sm *Manager) standbyRetention() int64 {
	const most = 512 << 20
	if given := sm.config.UserConfig().SlotCap; given > 0 {
		return min(most, given/4)
	}
	return most
}

// List returns all replication slots and the WAL that each retains.
func (sm *Manager) List(ctx context.Context, c *pgx.Conn, primary bool) ([]cluster.Slot, error) {
	lost := "wal_status = 'lost'"
	if sm.Major >= 16 {
		lost += " OR coalesce(conflicting, false)"
	}
	if sm.Major >= 17 {
		lost += " OR invalidation_reason IS NOT NULL"
	}
	at := "pg_last_wal_replay_lsn()"
	if primary {
		at = "pg_current_wal_lsn()"
	}
	rows, err := c.Query(ctx, `SELECT slot_name::text, slot_type = 'logical', greatest(coalesce(`+at+` - restart_lsn, 0), 0)::bigint,
		coalesce(`+lost+`, false) FROM pg_replication_slots ORDER BY 1`)
	if err != nil {
		return nil, err
	}
	slots, err := pgx.CollectRows(rows, func(r pgx.CollectableRow) (x cluster.Slot, err error) {
		err = r.Scan(&x.Name, &x.Logical, &x.Kept, &x.Lost)
		return x, err
	})
	if err != nil {
		return nil, err
	}
	for n := range slots {
		if m, ok := pgname.ParseSlot(slots[n].Name); ok && !slots[n].Logical {
			slots[n].Member = m
		}
	}
	return slots, nil
}
