package change

import (
	"slices"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// lonePrimary is a cluster of one node, with its tracker.
type lonePrimary struct {
	t *testing.T
	UpgradeTracker
	state cluster.ClusterState
	open  bool
}

func newLonePrimary(t *testing.T, phase cluster.UpgradePhase) *lonePrimary {
	r := FirstState(cluster.Member{Node: "a", Incarnation: 1}, []cluster.Branch{{Timeline: 1}}, []cluster.Node{{ID: "a", Voter: 1}}, cluster.Preferred, 1)
	r.Version, r.Upgrade = 5, cluster.Upgrade{Phase: phase, Since: 5, Epoch: r.Epoch}
	return &lonePrimary{t: t, state: r, UpgradeTracker: UpgradeTracker{Silence: time.Minute, Overdue: time.Minute}}
}

// expect advances once, and commits the write.
func (p *lonePrimary) expect(phase cluster.UpgradePhase, steps ...Step) {
	p.t.Helper()
	self := UpgradeMember{Node: "a", Version: p.state.Version, Postgres: cluster.Postgres{Exists: true, Incarnation: 1}}
	got := p.Advance(&p.state, UpgradeFacts{Self: "a", Members: []UpgradeMember{self}, Open: p.open})
	p.state.Version = max(p.state.Version, p.state.Upgrade.Since)
	if p.state.Upgrade.Phase != phase || !slices.Equal(got, steps) {
		p.t.Fatalf("phase %s with steps %v, want %s with %v", p.state.Upgrade.Phase, got, phase, steps)
	}
}

func TestAbortCancelsTheConversion(t *testing.T) {
	p := newLonePrimary(t, cluster.UpgradeStopping)
	p.Begin(p.state.Upgrade)
	if steps := p.Advance(&cluster.ClusterState{Version: 4}, UpgradeFacts{}); steps != nil || p.Idle() {
		t.Fatalf("a read from before the upgrade ends it: %v", steps)
	}
	p.expect(cluster.UpgradeConverting)
	p.expect(cluster.UpgradeConverting, ResumeProxies, Convert)
	p.Abort(p.state.Upgrade)
	p.WithdrawAbort()
	p.expect(cluster.UpgradeConverting)
	p.Abort(p.state.Upgrade)
	p.expect(cluster.UpgradeRolledBack)
	p.expect(cluster.UpgradeRolledBack, CancelTask)
	if !p.Idle() {
		t.Error("not idle after the rollback")
	}
}

func TestRestartedAgentRollsBack(t *testing.T) {
	newLonePrimary(t, cluster.UpgradeConverting).expect(cluster.UpgradeRolledBack)
}

func TestAnalyzeIsRepeatedAfterLosingClientAccess(t *testing.T) {
	p := newLonePrimary(t, cluster.UpgradeAnalyzing)
	p.expect(cluster.UpgradeAnalyzing)
	p.open = true
	p.expect(cluster.UpgradeAnalyzing, Analyze)
	p.TaskEnded(TaskResult{Of: cluster.Upgrade{Phase: cluster.UpgradeConverting, Since: 3}})
	p.expect(cluster.UpgradeAnalyzing)
	p.TaskEnded(TaskResult{Of: p.state.Upgrade, Failure: "connection lost"})
	p.expect(cluster.UpgradeAnalyzing, Analyze)
	p.TaskEnded(TaskResult{Of: p.state.Upgrade, Failure: "no space", Open: true})
	p.WithdrawAbort()
	p.expect(cluster.UpgradeDone)
	if p.state.Upgrade.Reason != "no space" {
		t.Errorf("reason %q", p.state.Upgrade.Reason)
	}
}
