package instance

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// TestSelfPromotedStandby promotes a standby by hand, and then as an election does.
func TestSelfPromotedStandby(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a", "b")
	p.begin("a", "b")
	if p.all["b"].monitor.poll(t.Context()).SelfPromoted {
		t.Fatal("a streaming standby counts as self-promoted")
	}
	p.exec("b", "SELECT pg_promote()")
	p.do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id, Immediate: true} })
	b, _ := p.recruit("b")
	if !b.SelfPromoted || len(b.History) != 2 {
		t.Fatalf("self-promoted: %v, timelines %s", b.SelfPromoted, formatTimelines(b.History))
	}
	p.until(func() error {
		restarted := &promotionWatch{env: p.all["b"].env}
		if restarted.load(); restarted.note.SelfPromoted != 2 {
			return errNotYet
		}
		return nil
	})
	p.do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 4, Fork: b.End} })
	if b = p.all["b"].monitor.poll(t.Context()); b.SelfPromoted || !b.Primary {
		t.Errorf("after its election: self-promoted %v, primary %v", b.SelfPromoted, b.Primary)
	}
}
