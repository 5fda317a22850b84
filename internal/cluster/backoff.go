package cluster

import "time"

// maxElectionDelay bounds the pause between failing elections.
const maxElectionDelay = 16 * time.Second

// electionStreak counts the elections since a primary last worked. Every node counts, because
// Raft leadership moves between them.
type electionStreak struct {
	count int
	named Epoch         // of the last one
	at    time.Duration // when this node learned of it

	primary Member // whom it named
	repeats int    // elections in a row that named the same primary again
}

func (m *machine) countElections() {
	switch e := &m.streak; {
	case e.named == 0:
		e.named, e.primary = m.cluster.Named, m.cluster.Primary
	case e.named != m.cluster.Named:
		e.repeats++
		if e.primary != m.cluster.Primary {
			e.repeats = 0
		}
		e.count, e.named, e.at, e.primary = e.count+1, m.cluster.Named, m.now, m.cluster.Primary
	case e.count > 0 && m.now-e.at > m.cfg.Timing.Veto && !m.cluster.Electing() && !m.cluster.InS(m.cluster.Primary):
		if hb, ok := m.latest(m.cluster.Primary.Node); ok && hb.Leading && hb.Healthy && !hb.Starting {
			e.count, e.repeats = 0, 0
		}
	}
}

// backingOff reports whether the next automatic election has to wait. The pause doubles from the
// second failed election on. A primary whose agent is silent is replaced without one.
func (m *machine) backingOff() bool {
	delay := min(m.cfg.Timing.Retry<<min(m.streak.count, 8), maxElectionDelay)
	return m.streak.count >= 2 && m.now-m.streak.at < delay && m.fresh(m.cluster.Primary.Node)
}

// electionsOnlyRestart reports whether elections keep naming the same primary. Each one makes
// it begin its crash recovery again.
func (m *machine) electionsOnlyRestart() bool {
	return m.streak.repeats >= 2 && m.now-m.streak.at < vainRemembered
}
