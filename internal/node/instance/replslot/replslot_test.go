package replslot_test

import (
	"math"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/replslot"
)

// TestStandbySlots: a standby's slot for another member keeps some WAL for it, and
// does not hold back all that comes.
func TestStandbySlots(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.All["b"].Config.SetUserConfig(pgconf.Own{Settings: p.All["b"].Cfg.Settings, SlotCap: 128 << 20})
	p.Begin("a", "b")
	other := cluster.Member{Node: "c", Incarnation: 1<<52 | 3}
	p.All["b"].Begin(cluster.EnsureSlot{Member: other}, func(cluster.Event) {})
	kept := "SELECT coalesce(max(pg_last_wal_replay_lsn() - restart_lsn), -1)::bigint::text FROM pg_replication_slots WHERE slot_name = '" + pgname.Slot(other) + "'"
	p.Until(func() error {
		if p.Query("b", kept) == "-1" {
			return instancetest.ErrNotYet
		}
		return nil
	})
	for range 4 {
		p.Exec("a", "INSERT INTO public.t (v) VALUES ('x')")
		p.Exec("a", "SELECT pg_switch_wal()")
	}
	p.Exec("a", "CHECKPOINT")
	end := p.Query("a", "SELECT pg_current_wal_flush_lsn()::text")
	p.Until(func() error {
		if p.Query("b", "SELECT (pg_last_wal_replay_lsn() >= '"+end+"')::text") != "true" {
			return instancetest.ErrNotYet
		}
		return nil
	})
	p.Exec("b", "CHECKPOINT") // a slot is never advanced past the redo point
	p.Until(func() error {
		for _, s := range p.All["b"].Monitor.Poll(t.Context()).Slots {
			if s.Member == other && s.Kept > 0 && s.Kept <= 32<<20 {
				return nil
			}
		}
		return instancetest.ErrNotYet
	})
}

// TestMakeRoom: a primary's disk runs full, and a member that is away has it keep WAL.
func TestMakeRoom(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a")
	p.Begin("a")
	away := cluster.Member{Node: "b", Incarnation: 1<<52 | 7}
	slots := []cluster.Slot{{Name: pgname.Slot(away), Member: away, Kept: 300 << 20}, {Name: "somebody's", Kept: 1 << 40}}
	err := p.All["a"].Sessions.WithNew(t.Context(), func(c *pgx.Conn) error {
		if err := replslot.CreateMemberSlot(t.Context(), c, away); err != nil {
			return err
		}
		for _, x := range []struct {
			free int64
			want string
		}{{100 << 30, "1"}, {400 << 20, "1"}, {200 << 20, "0"}} {
			p.All["a"].Slots.DropForSpace(t.Context(), c, slots, x.free, 10<<30)
			if n := p.Query("a", "SELECT count(*)::text FROM pg_replication_slots"); n != x.want {
				t.Errorf("with %d MB free and 300 held back there are %s slots, want %s", x.free>>20, n, x.want)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// TestUsersSlots takes slots with member-like names through everything that moves or drops slots.
func TestUsersSlots(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a")
	const create = "SELECT count(pg_create_physical_replication_slot(s, true)) FROM unnest('{barman_1,b_2,c_20240101}'::name[]) s"
	const list = "SELECT string_agg(slot_name || restart_lsn::text, ' ' ORDER BY slot_name) FROM pg_replication_slots WHERE length(slot_name) < 12"
	p.Exec("a", create)
	before := map[cluster.NodeID]string{"a": p.Query("a", list)}
	p.Clone("b", "a")
	p.Follow("b", "a", 1)
	p.Exec("b", create)
	before["b"] = p.Query("b", list)
	p.Exec("a", "CHECKPOINT")
	p.CaughtUp("b", "a")
	p.Exec("b", "CHECKPOINT")
	for name, i := range p.All {
		i.Config.SetUserConfig(pgconf.Own{SlotCap: 4})
		p.Connected(name, "maintain slots", func(c *pgx.Conn) error {
			slots, err := i.Slots.List(t.Context(), c, name == "a")
			if err != nil {
				return err
			}
			if name == "a" {
				i.Slots.DropForSpace(t.Context(), c, slots, 0, math.MaxInt64)
			} else {
				i.Slots.AdvanceOnStandby(t.Context(), c, slots)
			}
			return replslot.CreateMemberSlot(t.Context(), c, cluster.Member{Node: "c", Incarnation: 1 << 52})
		})
		if after := p.Query(name, list); after != before[name] {
			t.Errorf("slots on %s went from %s to %s", name, before[name], after)
		}
	}
}
