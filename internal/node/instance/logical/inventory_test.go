package logical

import (
	"slices"
	"testing"
	"time"
)

func TestInventory(t *testing.T) {
	now := time.Unix(1e9, 0)
	expect := func(what string, got []string, want ...string) {
		t.Helper()
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", what, got, want)
		}
	}
	var empty Inventory
	if empty.Differs(empty.Next(2, nil, now)) {
		t.Error("a cluster without slots stores an inventory")
	}
	plain, marked, copied := Slot{Name: "plain"}, Slot{Name: "marked", Failover: true}, Slot{Name: "marked", Failover: true, Synced: true}
	first := empty.Next(1, []Slot{marked, plain}, now)
	expect("dropped on purpose", first.Next(1, nil, now).RecentlyLost(now))
	expect("before synchronization", first.Unsynced(nil), "marked")
	expect("after synchronization", first.Unsynced([]Slot{copied}))

	second := first.Next(2, []Slot{copied}, now)
	expect("after a failover", second.RecentlyLost(now), "plain")
	expect("after another", second.Next(3, []Slot{copied}, now).RecentlyLost(now), "plain")
	expect("an hour later", second.RecentlyLost(now.Add(time.Hour)))
	expect("recreated", second.Next(2, []Slot{copied, plain}, now).RecentlyLost(now))

	superseded, stale := second.Leftovers([]Slot{marked, plain, {Name: "created_on_the_standby"}})
	expect("superseded", superseded, "marked")
	expect("stale", stale, "plain")
	superseded, _ = first.Next(2, nil, now).Leftovers([]Slot{marked})
	expect("the only copy is superseded", superseded)
}
