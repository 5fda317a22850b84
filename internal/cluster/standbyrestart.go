package cluster

import (
	"slices"
	"time"
)

// RestartNeed says whether a standby has to restart to take on the primary's limits, such as
// max_connections. The values are sent between agents.
type RestartNeed uint8

// The needs.
const (
	RestartNone     RestartNeed = iota
	RestartOptional             // the primary lowered a limit
	RestartRequired             // the primary raised a limit, and replay has stopped
)

// RestartTurn is a standby's place in the queue for such a restart. The values are sent between
// agents.
type RestartTurn uint8

// The places.
const (
	TurnNone    RestartTurn = iota
	TurnWaiting             // announced in heartbeats
	TurnTaken               // from the stop until the standby streams again
)

type standbyRestart struct {
	turn  RestartTurn
	since time.Duration
}

// restartStandby stops a standby that needs a restart; followStep starts it again. Standbys take
// turns by name, so that commits continue. If one does not come back, the others keep running.
// Lost heartbeats can make two restart together, which only delays commits.
func (m *machine) restartStandby() {
	streaming := m.pg.Upstream != ""
	switch {
	case m.op.id != 0:
	case !m.wantsRestart():
		if n, _ := m.cluster.Node(m.cfg.Self); m.restart.turn != TurnTaken || streaming || m.pg.Primary || n.Fenced {
			m.restart = standbyRestart{}
		}
	case streaming && m.restart.turn == TurnNone:
		m.restart = standbyRestart{TurnWaiting, m.now}
	case !streaming || m.hasTurn():
		m.restart = standbyRestart{TurnTaken, m.now}
		m.stop(false)
	}
}

func (m *machine) wantsRestart() bool {
	if m.pg.NeedsRestart == RestartNone || !m.pg.Running || m.pg.Primary || !m.mayFollow() {
		return false
	}
	if m.pg.NeedsRestart == RestartRequired {
		return true
	}
	acknowledging := 0
	for _, s := range m.others(m.cluster.S) {
		if hb, ok := m.latest(s.Node); ok && hb.Healthy && !hb.NotStreaming {
			acknowledging++
		}
	}
	return m.pg.Upstream != "" && acknowledging >= m.cluster.K
}

func (m *machine) hasTurn() bool {
	return m.now-m.restart.since >= m.cfg.Timing.Suspect && !slices.ContainsFunc(m.peers, func(p peer) bool {
		return m.fresh(p.id) && (p.hb.Restart == TurnTaken || p.hb.Restart == TurnWaiting && p.id < m.cfg.Self)
	})
}

// stoppingForLimits reports whether such a restart is within the normal time for its restartpoint.
func (m *machine) stoppingForLimits() bool {
	return m.restart.turn == TurnTaken && m.now-m.restart.since < m.cfg.Timing.announced()
}
