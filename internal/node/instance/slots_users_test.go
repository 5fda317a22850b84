package instance

import (
	"math"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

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
