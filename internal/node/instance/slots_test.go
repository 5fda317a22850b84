package instance

import (
	"math"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// TestStandbySlots: a standby's slot for another member keeps some WAL for it, and
// does not hold back all that comes.
func TestStandbySlots(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.all["b"].config.setUserConfig(Own{Settings: p.all["b"].cfg.Settings, SlotCap: 128 << 20})
	p.begin("a", "b")
	other := cluster.Member{Node: "c", Incarnation: 1<<52 | 3}
	p.all["b"].Begin(cluster.EnsureSlot{Member: other}, func(cluster.Event) {})
	kept := "SELECT coalesce(max(pg_last_wal_replay_lsn() - restart_lsn), -1)::bigint::text FROM pg_replication_slots WHERE slot_name = '" + SlotName(other) + "'"
	p.until(func() error {
		if p.query("b", kept) == "-1" {
			return errNotYet
		}
		return nil
	})
	for range 4 {
		p.exec("a", "INSERT INTO public.t (v) VALUES ('x')")
		p.exec("a", "SELECT pg_switch_wal()")
	}
	p.exec("a", "CHECKPOINT")
	end := p.query("a", "SELECT pg_current_wal_flush_lsn()::text")
	p.until(func() error {
		if p.query("b", "SELECT (pg_last_wal_replay_lsn() >= '"+end+"')::text") != "true" {
			return errNotYet
		}
		return nil
	})
	p.exec("b", "CHECKPOINT") // a slot is never advanced past the redo point
	p.until(func() error {
		for _, s := range p.all["b"].monitor.pollOnSpare(t.Context()).Slots {
			if s.Member == other && s.Kept > 0 && s.Kept <= 32<<20 {
				return nil
			}
		}
		return errNotYet
	})
}

// TestMakeRoom: a primary's disk runs full, and a member that is away has it keep WAL.
func TestMakeRoom(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a")
	p.begin("a")
	away := cluster.Member{Node: "b", Incarnation: 1<<52 | 7}
	slots := []cluster.Slot{{Name: SlotName(away), Member: away, Kept: 300 << 20}, {Name: "somebody's", Kept: 1 << 40}}
	err := p.all["a"].sessions.withNew(t.Context(), func(c *pgx.Conn) error {
		if err := createMemberSlot(t.Context(), c, away); err != nil {
			return err
		}
		for _, x := range []struct {
			free int64
			want string
		}{{100 << 30, "1"}, {400 << 20, "1"}, {200 << 20, "0"}} {
			p.all["a"].slots.dropForSpace(t.Context(), c, slots, x.free, 10<<30)
			if n := p.query("a", "SELECT count(*)::text FROM pg_replication_slots"); n != x.want {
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
	p := newPeers(t, "a", "b")
	p.begin("a")
	const create = "SELECT count(pg_create_physical_replication_slot(s, true)) FROM unnest('{barman_1,b_2,c_20240101}'::name[]) s"
	const list = "SELECT string_agg(slot_name || restart_lsn::text, ' ' ORDER BY slot_name) FROM pg_replication_slots WHERE length(slot_name) < 12"
	p.exec("a", create)
	before := map[cluster.NodeID]string{"a": p.query("a", list)}
	p.clone("b", "a")
	p.follow("b", "a", 1)
	p.exec("b", create)
	before["b"] = p.query("b", list)
	p.exec("a", "CHECKPOINT")
	p.caughtUp("b", "a")
	p.exec("b", "CHECKPOINT")
	for name, i := range p.all {
		i.config.setUserConfig(Own{SlotCap: 4})
		p.connected(name, "maintain slots", func(c *pgx.Conn) error {
			slots, err := i.slots.list(t.Context(), c, name == "a")
			if err != nil {
				return err
			}
			if name == "a" {
				i.slots.dropForSpace(t.Context(), c, slots, 0, math.MaxInt64)
			} else {
				i.slots.advanceOnStandby(t.Context(), c, slots)
			}
			return createMemberSlot(t.Context(), c, cluster.Member{Node: "c", Incarnation: 1 << 52})
		})
		if after := p.query(name, list); after != before[name] {
			t.Errorf("slots on %s went from %s to %s", name, before[name], after)
		}
	}
}
