package sim

import "github.com/holdfast-db/holdfast/internal/cluster"

// loadState is how a busy standby looks to its primary while it keeps receiving WAL.
type loadState struct {
	lastRecord int  // if set, every later flush ends inside a record
	catchingUp bool // its walsender is not in the state "streaming"
}

// addLoad makes a standby busy in every tenth schedule.
func (s *Schedule) addLoad(r *random) {
	if s.Seed%20 == 0 || s.Seed%20 == 13 {
		s.Faults = append(s.Faults, Fault{At: r.between(1500, 25000), What: []string{"bulk-load", "catch-up"}[r.n(2)], Node: r.n(s.Nodes), For: r.between(2000, 12000)})
	}
}

func (n *node) startLoad(what string) {
	n.load = loadState{lastRecord: n.pg.durable, catchingUp: what == "catch-up"}
}

func (l loadState) show(s *sender) cluster.Sender {
	flush := s.flush
	if l.lastRecord != 0 {
		flush = min(flush, l.lastRecord)
	}
	return cluster.Sender{Member: s.name, Named: s.name.Incarnation != 0, Streaming: !l.catchingUp,
		Flush: cluster.LSN(flush), Flushed: cluster.LSN(s.flush), Received: cluster.LSN(s.flush)}
}
