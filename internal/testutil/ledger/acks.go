// Package ledger writes numbered rows to PostgreSQL, remembers which were acknowledged, and finds
// those that a copy of the database lacks.
package ledger

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"
)

// Ack is one acknowledged row.
type Ack struct {
	ID       int64
	Sent, At time.Time
}

// Acks are in the order of their acknowledgement.
type Acks []Ack

// SentAfter returns the writes that were sent after t.
func (acks Acks) SentAfter(t time.Time) Acks {
	return slices.DeleteFunc(slices.Clone(acks), func(a Ack) bool { return !a.Sent.After(t) })
}

// LongestGap returns the longest time between two acknowledgements, of which the second came after t.
func (acks Acks) LongestGap(t time.Time) (gap time.Duration) {
	for i := 1; i < len(acks); i++ {
		if acks[i].At.After(t) {
			gap = max(gap, acks[i].At.Sub(acks[i-1].At))
		}
	}
	return gap
}

// Check returns an error unless the ids that a query printed include every acknowledged write.
// A load without an acknowledged write proves nothing, and is an error too.
func (acks Acks) Check(ids []string) error {
	held := map[string]bool{}
	for _, id := range ids {
		held[id] = true
	}
	var lost []int64
	for _, a := range acks {
		if !held[strconv.FormatInt(a.ID, 10)] {
			lost = append(lost, a.ID)
		}
	}
	if len(acks) == 0 || len(lost) > 0 {
		return fmt.Errorf("%d writes were acknowledged, and %d are lost: %v", len(acks), len(lost), lost[:min(20, len(lost))])
	}
	return nil
}

// Require ends the test if Check fails.
func (acks Acks) Require(t testing.TB, ids []string) {
	t.Helper()
	if err := acks.Check(ids); err != nil {
		t.Fatal(err)
	}
	t.Logf("%d writes acknowledged, 0 lost, longest gap %s", len(acks), acks.LongestGap(time.Time{}).Round(time.Millisecond))
}
