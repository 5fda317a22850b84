package sim

import (
	"reflect"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
)

// This file executes the steps that package change orders, with a possible crash after each.

// interruption is a crash after a number of further steps.
type interruption struct {
	after     int
	down      ms
	agentOnly bool // Postgres keeps running
}

// interrupted marks the end of a step of an operation, and reports whether the agent died there.
func (n *node) interrupted() bool {
	if len(n.interruptions) == 0 || n.w.calm {
		return false
	}
	x := &n.interruptions[0]
	x.after--
	if x.after > 0 {
		return false
	}
	n.interruptions = n.interruptions[1:]
	if x.agentOnly {
		n.w.logf("%s: the agent dies between two steps", n.id)
		n.restartAgent(x.down)
	} else {
		n.w.logf("%s: loses power between two steps", n.id)
		n.w.off(n, x.down)
	}
	return true
}

// afterFlush runs fn in this agent process, once the disk has had time for a write.
func (n *node) afterFlush(fn func()) {
	n.tell(n.w.lifecycleRnd.between(2, 60), func() {
		if n.diskHung {
			n.afterFlush(fn)
		} else {
			fn()
		}
	})
}

// steps runs the durable steps of a bootstrap or a conversion, each after a flush.
func (n *node) steps(steps ...func()) {
	n.afterFlush(func() {
		process := n.process
		steps[0]()
		if len(steps) > 1 && n.alive && n.process == process && !n.interrupted() {
			n.steps(steps[1:]...)
		}
	})
}

// execute runs a list, and calls then unless the list restarts the agent. do calls next when its
// step has succeeded.
func (n *node) execute(steps []change.Step, do func(step change.Step, next func()), then func()) {
	switch {
	case len(steps) == 0:
		then()
	case steps[0] == change.Restart:
		n.reinitialize()
	default:
		n.afterFlush(func() {
			do(steps[0], func() {
				if n.interrupted() {
					n.w.Cover.Interrupted[steps[0]]++
				} else {
					n.execute(steps[1:], do, then)
				}
			})
		})
	}
}

// executeOffline ends the core, the voter and all connections, and then runs a list.
func (n *node) executeOffline(steps []change.Step, do func(step change.Step, next func())) {
	n.stopAgent()
	n.newProcess()
	n.offline = true
	n.execute(steps, do, nil)
}

func (n *node) unknownStep(step change.Step) {
	n.w.fail("%s: %v", n.id, change.UnknownStepError{Step: step})
}

// setAside executes the steps that make n a blank member of the winner's cluster.
func (n *node) setAside(steps []change.Step, winner change.Side) {
	if n.yielding == nil {
		n.whole = []files{n.files(), {members: winner.Members, lineage: winner.Lineage}}
	}
	n.executeOffline(steps, func(step change.Step, next func()) {
		switch step {
		case change.SaveYield:
			n.yielding = &winner
		case change.StopPostgres:
			n.halt()
		case change.MoveData:
			if n.pg.running {
				n.w.fail("%s moves the data directory of a running Postgres", n.id)
			}
			n.pg = postgres{instance: n.w.uid(), made: n.pg.made, durSSN: n.pg.durSSN}
		case change.MoveState:
			n.loseState()
		case change.AdoptMembers:
			n.roster = winner.Members
		case change.AdoptLineage:
			n.adopted = winner.Lineage
		case change.ForgetYield:
			n.yielding = nil
		default:
			n.unknownStep(step)
		}
		next()
	})
}

// loseState empties the state directory, except for a saved yield.
func (n *node) loseState() {
	n.disk, n.voter, n.report = cluster.Disk{}, voter{}, lastReport{}
	n.roster, n.history, n.hasRead, n.adopted = n.configured(), nil, false, change.Lineage{}
	n.recovery, n.former, n.version, n.elected = nil, nil, cluster.Release{}, 0
}

// files says which history each part of a host's disk belongs to.
type files struct {
	data    cluster.Incarnation
	voter   uint64
	members cluster.Membership
	lineage change.Lineage
}

func (n *node) files() files { return files{n.pg.inc, n.voter.id, n.roster, n.lineage()} }

// checkWhole runs when an agent starts. Unless it finds a saved operation to resume, the last
// operation must have changed all of its files or none.
func (n *node) checkWhole() {
	if n.whole == nil || n.recovery != nil || n.yielding != nil {
		return
	}
	if now := n.files(); !slices.ContainsFunc(n.whole, func(f files) bool { return reflect.DeepEqual(f, now) }) {
		n.w.fail("%s starts with an operation half done and nothing to resume: data %d, voter %d, member list %d, lineage %d",
			n.id, now.data, now.voter, now.members.Version, now.lineage.Born)
	}
	n.whole = nil
}
