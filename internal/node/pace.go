package node

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
)

// pacer decides when the event loop ticks early and when the process may idle. No safety
// rests on it. Only the event loop uses it.
type pacer struct {
	*process.Process
	obs     *observe.Observations
	inst    *instance.Instance
	backups *backup.Service

	ticked      time.Time
	activeAt    time.Time
	idle        bool
	preparedFor time.Time // the primary's last heartbeat before the silence that was prepared for
}

func (p *pacer) tick() cluster.Tick {
	p.ticked = time.Now()
	return cluster.Tick{Now: p.ticked.Sub(p.Started), Wall: time.Duration(p.ticked.UnixNano())}
}

// prepareElection warms up Postgres for an election, once per silence of the primary.
func (p *pacer) prepareElection() {
	primary := p.obs.Latest().ClusterState.Primary.Node
	heard := p.obs.LastHeartbeat(primary).At
	if p.inst == nil || primary == p.Self || heard.IsZero() || heard.Equal(p.preparedFor) || time.Since(heard) < p.Timing.Suspect*2/5 {
		return
	}
	p.preparedFor = heard
	p.noteActivity()
	p.inst.Foresee()
}

// idleAfter is how long nothing must change before the cluster counts as idle.
const idleAfter = 10 * time.Second

func (p *pacer) noteActivity() {
	p.activeAt = time.Now()
	p.updateIdle()
}

func (p *pacer) updateIdle() bool {
	if idle := time.Since(p.activeAt) > idleAfter && (p.backups == nil || !p.backups.Busy()); idle != p.idle {
		p.idle = idle
		p.Options.Calm(idle)
	}
	return p.idle
}

// tickBefore reports whether the core needs the exact time for e. That is so on a Raft
// leader that is not the primary, where any delay is time without writes.
func (p *pacer) tickBefore(e cluster.Event) bool {
	_, first := e.(cluster.Leadership)
	v := p.obs.Latest()
	return first || v.Leads && (v.ClusterState.Electing() || v.ClusterState.Primary.Node != p.Self) && time.Since(p.ticked) > p.Timing.Heartbeat/10
}

// tickAfter reports whether others wait for e: a newer cluster state, or the end of the
// primary's shutdown in a switchover.
func (p *pacer) tickAfter(e cluster.Event) bool {
	switch x := e.(type) {
	case cluster.ProposeDone:
		return x.Outcome == cluster.Committed
	case cluster.Done:
		return x.LSN != 0
	case cluster.Received:
		hb, ok := x.Message.(cluster.Heartbeat)
		return ok && hb.Version > p.obs.Latest().ClusterState.Version && time.Since(p.ticked) > time.Millisecond
	}
	return false
}

// streamEnded reports whether e shows the end of this standby's stream. In a switchover,
// the old primary waits for its position.
func (p *pacer) streamEnded(e cluster.Event) bool {
	x, ok := e.(cluster.PostgresSeen)
	return ok && x.Postgres.Upstream == "" && p.obs.Latest().Postgres.Upstream != ""
}
