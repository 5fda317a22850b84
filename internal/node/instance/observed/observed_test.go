package observed

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// The new primary accepts the last observed timeline as its own. With the former one, it would
// take its promotion for somebody else's, and rebuild itself after the next switchover.
func TestPromotionOvertakesAPoll(t *testing.T) {
	var ob State
	standby := cluster.Postgres{Exists: true, Running: true, History: []cluster.Branch{{Timeline: 1}}}
	began := time.Now().Add(-time.Millisecond)
	ob.RecordPromotion(nil, []cluster.Branch{{Timeline: 1}, {Timeline: 2, Fork: 100}}, 100)

	told := ob.Record(standby, nil, began)
	if last, _ := ob.Last(); !ob.PromotedSince(began) || len(told.History) != 2 || len(last.History) != 2 {
		t.Errorf("a poll from before the promotion returns %v and leaves %v", told.History, last.History)
	}
	if later := ob.Record(standby, nil, time.Now()); later.Primary {
		t.Error("a poll from after the promotion was dropped")
	}
}
