// Package logical tracks users' logical replication slots across failovers. Slots are not in
// the WAL, so the primary lists them in a catalog entry, which is. Its successor compares that
// inventory with the slots it has.
package logical

import (
	"slices"
	"time"
)

// Slot is a permanent logical slot on the local server.
type Slot struct {
	Name     string
	Failover bool // marked for synchronization; PostgreSQL 17 and later
	Synced   bool // created by synchronization
	Active   bool
	Invalid  bool
}

// inventoryVersion identifies the stored format. Other versions are ignored.
const inventoryVersion = 1

// Inventory lists the logical slots of the primary of one timeline.
type Inventory struct {
	Version  int      `json:"version"`
	System   string   `json:"system"` // pg_dumpall copies the entry to other clusters
	Timeline uint32   `json:"timeline"`
	Slots    []string `json:"slots,omitempty"`
	Failover []string `json:"failover,omitempty"` // a subset of Slots
	Lost     []Loss   `json:"lost,omitempty"`
}

// Loss is a slot that a new primary did not have.
type Loss struct {
	Name string `json:"name"`
	At   int64  `json:"at"` // Unix time
}

const (
	maxLosses    = 100
	lossAlarmFor = time.Hour
)

// Next returns the inventory of a primary that has slots. A slot that disappears within a
// timeline was dropped on purpose.
func (inv Inventory) Next(timeline uint32, slots []Slot, now time.Time) Inventory {
	next := Inventory{Version: inventoryVersion, System: inv.System, Timeline: timeline, Lost: slices.Clone(inv.Lost)}
	for _, s := range slots {
		next.Slots = append(next.Slots, s.Name)
		if s.Failover && !s.Invalid {
			next.Failover = append(next.Failover, s.Name)
		}
	}
	if timeline != inv.Timeline {
		for _, name := range inv.Slots {
			next.Lost = append(next.Lost, Loss{name, now.Unix()})
		}
	}
	next.Lost = slices.DeleteFunc(next.Lost, func(l Loss) bool { return slices.Contains(next.Slots, l.Name) })
	next.Lost = next.Lost[max(0, len(next.Lost)-maxLosses):]
	return next
}

// Differs reports whether next has to be stored. A cluster without slots stores nothing.
func (inv Inventory) Differs(next Inventory) bool {
	return !slices.Equal(inv.Slots, next.Slots) || !slices.Equal(inv.Failover, next.Failover) || !slices.Equal(inv.Lost, next.Lost) ||
		inv.Timeline != next.Timeline && len(next.Slots)+len(next.Lost) > 0
}

// RecentlyLost names the lost slots that warrant an alarm.
func (inv Inventory) RecentlyLost(now time.Time) (names []string) {
	for _, l := range inv.Lost {
		if now.Sub(time.Unix(l.At, 0)) < lossAlarmFor {
			names = append(names, l.Name)
		}
	}
	return names
}

// Leftovers returns the slots that a standby kept from its time as primary. A superseded slot
// lives on at the current primary and blocks its own synchronization. A stale one has no copy.
func (inv Inventory) Leftovers(slots []Slot) (superseded, stale []string) {
	for _, s := range slots {
		switch {
		case s.Synced || s.Active:
		case s.Failover && slices.Contains(inv.Failover, s.Name):
			superseded = append(superseded, s.Name)
		case s.Failover || slices.Contains(inv.Slots, s.Name) || slices.ContainsFunc(inv.Lost, func(l Loss) bool { return l.Name == s.Name }):
			stale = append(stale, s.Name)
		}
	}
	return superseded, stale
}

// Unsynced names the failover slots that promoting a standby with these slots would lose.
func (inv Inventory) Unsynced(slots []Slot) []string { return Without(inv.Failover, Synced(slots)) }

// Synced names the slots that a standby would keep if it were promoted.
func Synced(slots []Slot) (names []string) {
	for _, s := range slots {
		if s.Synced && !s.Invalid {
			names = append(names, s.Name)
		}
	}
	return names
}

// Without returns the names that are not in kept.
func Without(names, kept []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(kept, name) })
}
