package change

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// UpgradeTracker is what one agent process remembers about a major upgrade.
type UpgradeTracker struct {
	Silence  time.Duration // longer than a restart of an agent takes
	Overdue  time.Duration // longer than a standby takes to receive the last WAL; a shutdown gets shutdownFactor times that
	Mutation cluster.Mutation

	begun    uint64 // the version at which this process began the upgrade; 0: it did not
	draining bool   // the proxies hold their clients
	phase    phaseProgress
}

const shutdownFactor = 10

// phaseProgress is forgotten when the phase changes.
type phaseProgress struct {
	since            uint64
	began, primaryAt time.Time
	busyAt           time.Time // when the primary was last seen to be stopping
	started          bool      // its task
	ended            bool
	converted        *Converted
	failure          string // why the task failed, or that the operator aborts
}

// TaskResult is the outcome of Convert, FlushReplay or Analyze.
type TaskResult struct {
	Of        cluster.Upgrade // when the task started
	Converted *Converted
	Failure   string
	Open      bool // this node accepts writes
}

// Begin records that this process has drained the proxies and committed BeginUpgrade.
// Advance must not see u before.
func (t *UpgradeTracker) Begin(u cluster.Upgrade) { t.begun, t.draining = u.Since, true }

// Idle reports whether Advance has nothing to do while no upgrade is active.
func (t *UpgradeTracker) Idle() bool { return t.begun == 0 && t.phase.since == 0 }

// Advance edits r to enter the next phase, if the facts allow that. Every agent calls it repeatedly
// with a linearizable read. The steps are returned once, and do not depend on the write of r.
func (t *UpgradeTracker) Advance(r *cluster.ClusterState, f UpgradeFacts) (steps []Step) {
	if r.Version < t.begun { // read before Begin
		return nil
	}
	u, p := r.Upgrade, &t.phase
	if p.since != u.Since {
		if p.started {
			steps = append(steps, CancelTask)
		}
		next := phaseProgress{since: u.Since, began: f.Now, primaryAt: f.Now, busyAt: f.Now}
		if t.Mutation.Is(cluster.ResultOutlivesPhase) {
			next.converted = p.converted
		}
		*p = next
	}
	if t.draining && u.Phase != cluster.UpgradeStopping {
		steps, t.draining = append(steps, ResumeProxies), false
	}
	if !u.Active() {
		t.begun, p.since = 0, 0
		return steps
	}
	if primary, answers := f.member(r.Primary.Node); answers {
		p.primaryAt = f.Now
		if primary.Busy {
			p.busyAt = f.Now
		}
	}
	expired := f.Now.Sub(p.began) > shutdownFactor*t.Overdue
	overdue := f.Now.Sub(p.busyAt) > t.Overdue || expired
	task := advanceUpgrade(r, trackedFacts{UpgradeFacts: f, Mutation: t.Mutation,
		Prepared: t.begun != 0, Converted: p.converted, Analyzed: p.ended, Failure: p.failure,
		PrimarySilent: f.Now.Sub(p.primaryAt) > t.Silence, Restarted: f.Now.Sub(p.began) > t.Silence, Overdue: overdue, Expired: expired})
	if task != noTask && !p.started && (task != Analyze || f.Open) {
		steps, p.started = append(steps, task), true
	}
	return steps
}

// TaskEnded takes a task's result, unless its phase is over.
func (t *UpgradeTracker) TaskEnded(x TaskResult) {
	switch p := &t.phase; {
	case p.since != x.Of.Since:
	case x.Failure == "":
		p.ended, p.converted = true, x.Converted
	case x.Of.Phase == cluster.UpgradeAnalyzing && !x.Open:
		p.started = false // the next primary tries again, which may be this one
	default:
		p.ended, p.failure = true, x.Failure
	}
}

const aborted = "it was aborted"

// Abort asks for a rollback in the phase of u. The caller repeats it until the rollback has ended.
func (t *UpgradeTracker) Abort(u cluster.Upgrade) {
	if u.RejectsClients() && t.phase.since == u.Since {
		t.phase.failure = aborted
	}
}

// WithdrawAbort ends the request, so that it does not take effect after its command has failed.
func (t *UpgradeTracker) WithdrawAbort() {
	if t.phase.failure == aborted {
		t.phase.failure = ""
	}
}
