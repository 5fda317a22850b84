package replslot

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/instance/logical"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
)

// slotSyncPatience covers Postgres's longest pause between synchronizations, 30 s, several times.
const slotSyncPatience = 2 * time.Minute

// logicalSlots configures slot synchronization and reports slots that a failover loses. Only
// the maintainer's goroutine uses it.
type logicalSlots struct {
	*pgenv.Env
	config     *pgconf.Config
	postmaster *postmaster.Postmaster

	unsyncedSince time.Time
}

// maintain runs one round.
func (ls *logicalSlots) maintain(ctx context.Context, c *pgx.Conn, f ServerFacts, physical []memberSlot) error {
	inv, err := logical.Load(ctx, c, f.System)
	if err != nil {
		return err
	}
	slots, err := logical.Slots(ctx, c, ls.Major)
	if err != nil {
		return err
	}
	now := time.Now()
	var lost, superseded, stale, unsynced []string
	switch {
	case f.Primary:
		next := inv.Next(f.Timeline, slots, now)
		if inv.Differs(next) {
			err = logical.Save(ctx, c, next)
		}
		inv = next
		lost = inv.RecentlyLost(now)
	case f.Timeline == inv.Timeline: // the inventory is the current primary's
		superseded, stale = inv.Leftovers(slots)
		if len(superseded) > 0 {
			ls.Log.Info("replacing failover slots with synchronized copies from the primary", "slots", superseded)
			_, err = c.Exec(ctx, "SELECT pg_drop_replication_slot(s) FROM unnest($1::text[]) s WHERE pg_is_in_recovery()", superseded)
		}
		unsynced = inv.Unsynced(slots)
	}
	if len(unsynced) == 0 || ls.Reader || ls.unsyncedSince.IsZero() {
		ls.unsyncedSince = now
	}
	if now.Sub(ls.unsyncedSince) < slotSyncPatience {
		unsynced = nil
	}
	ls.report(lost, stale, unsynced)
	// Copies of dropped slots count too, because only synchronization can remove them.
	inUse := len(inv.Failover) > 0 || slices.ContainsFunc(slots, func(s logical.Slot) bool { return s.Failover })
	return errors.Join(err, ls.configure(inUse && ls.Major >= pgconf.SlotSyncMajor && (f.Primary || !ls.Reader), f, physical))
}

func (ls *logicalSlots) report(lost, stale, unsynced []string) {
	set := func(kind alarm.Kind, names []string, problem, advice string) {
		text := ""
		if len(names) > 0 {
			text = problem + ": " + strings.Join(names, ", ") + "; " + advice
		}
		ls.Alarms.Set(kind, text)
	}
	set(alarm.SlotMissing, lost, "logical slots were lost in a change of the primary or a rollback", "recreate them and resynchronize their consumers")
	set(alarm.SlotStale, stale, "logical slots on this former primary retain WAL and hold back catalog vacuum", "drop them here with pg_drop_replication_slot")
	set(alarm.SlotUnsynced, unsynced, "a failover to this standby would lose logical slots", "they need a running consumer, and wal_level = logical and hot_standby_feedback = on here")
}

// configure makes consumers of failover slots wait for the synchronous standbys, so that none
// gets ahead of the next primary. Postgres waits for every listed slot, so the list follows the
// SSN, which a dead standby leaves. A standby lists all members, to be safe when it is promoted.
func (ls *logicalSlots) configure(inUse bool, f ServerFacts, physical []memberSlot) error {
	var want pgconf.SlotSync
	if inUse {
		ssn := ls.config.WantedSSN()
		var all, waitFor []string // only existing slots: some minor versions reject others
		for _, s := range physical {
			all = append(all, s.name)
			if strings.Contains(ssn, `"`+pgname.Member(ls.Cluster, s.member)+`"`) {
				waitFor = append(waitFor, s.name)
			}
		}
		if !f.Primary || ssn != "" && len(waitFor) == 0 {
			waitFor = all
		}
		want = pgconf.SlotSync{Enabled: f.CanSyncSlots && !f.Primary, WaitFor: strings.Join(waitFor, ",")}
	}
	if want == ls.config.SlotSync() {
		return nil
	}
	if err := ls.config.EditPermit(func(p *pgconf.Permit) { p.SlotSync = want }); err != nil {
		return err
	}
	ls.postmaster.Reload()
	return nil
}

// LogicalSlots returns a primary's valid logical slots. On a standby it returns those in the primary's
// inventory that a promotion would lose, and those that it would keep.
func (sm *Manager) LogicalSlots(ctx context.Context) (atRisk, synced []string, err error) {
	c, err := sm.sessions.Connect(ctx)
	if err != nil {
		return nil, nil, err
	}
	defer session.Close(c)
	var standby bool
	var system string
	if err := c.QueryRow(ctx, "SELECT pg_is_in_recovery(), system_identifier::text FROM pg_control_system()").Scan(&standby, &system); err != nil {
		return nil, nil, err
	}
	slots, err := logical.Slots(ctx, c, sm.Major)
	if err != nil {
		return nil, nil, err
	}
	if standby {
		inv, err := logical.Load(ctx, c, system)
		synced = logical.Synced(slots)
		return logical.Without(inv.Slots, synced), synced, err
	}
	for _, s := range slots {
		if !s.Invalid {
			atRisk = append(atRisk, s.Name)
		}
	}
	return atRisk, nil, nil
}
