package monitor_test

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/monitor"
)

// TestSelfPromotedStandby promotes a standby by hand, and then as an election does.
func TestSelfPromotedStandby(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a", "b")
	p.Begin("a", "b")
	if p.All["b"].Monitor.Poll(t.Context()).SelfPromoted {
		t.Fatal("a streaming standby counts as self-promoted")
	}
	p.Exec("b", "SELECT pg_promote()")
	p.Do("b", func(id uint64) cluster.Effect { return cluster.StopPostgres{ID: id, Immediate: true} })
	b, _ := p.Recruit("b")
	if !b.SelfPromoted || len(b.History) != 2 {
		t.Fatalf("self-promoted: %v, timelines %s", b.SelfPromoted, localwal.FormatTimelines(b.History))
	}
	p.Until(func() error {
		restarted := &monitor.PromotionWatch{Env: p.All["b"].Env}
		restarted.Load()
		if restarted.SelfPromotedTimeline() != 2 {
			return instancetest.ErrNotYet
		}
		return nil
	})
	p.Do("b", func(id uint64) cluster.Effect { return cluster.Promote{ID: id, Timeline: 4, Fork: b.End} })
	if b = p.All["b"].Monitor.Poll(t.Context()); b.SelfPromoted || !b.Primary {
		t.Errorf("after its election: self-promoted %v, primary %v", b.SelfPromoted, b.Primary)
	}
}
