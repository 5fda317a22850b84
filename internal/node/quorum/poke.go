package quorum

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"github.com/holdfast-db/holdfast/internal/sys/pulse"
)

// refillEvery is how often space is reserved again after it was given up.
const refillEvery = 15 * time.Second

// tend looks after what raft leaves to its stock timers, and after the space.
func (n *Node) tend() {
	look := time.NewTimer(0)
	refill := time.NewTicker(refillEvery)
	greet := time.NewTicker(greetEvery)
	defer look.Stop()
	defer refill.Stop()
	defer greet.Stop()
	var w vigil
	for {
		select {
		case <-n.closing.Done():
			return
		case <-refill.C:
			n.refill()
		case <-greet.C:
			n.greet()
		case <-n.stirred:
			look.Reset(n.vigil(&w, time.Now()))
		case <-look.C:
			look.Reset(n.vigil(&w, time.Now()))
		}
	}
}

// refill takes the reserved space back; the disk may take its time for it.
func (n *Node) refill() {
	if n.spare.isWhole() || !n.refilling.CompareAndSwap(false, true) {
		return
	}
	n.work.Go(func() {
		defer n.refilling.Store(false)
		if err := n.spare.fill(); err != nil {
			n.slog.Warn("disk space reserved for Raft is used up", "err", err)
		}
	})
}

// vigil is what a follower remembers of its watch over the leader.
type vigil struct {
	followed time.Time // since when it has been a follower
	poked    time.Time
}

// vigil looks whether the leader is silent for too long, and returns when to look
// again: not before that can be, since each look wakes a program that has nothing to do.
// At the leader it has the heartbeats go out, to all followers in the moment in which
// this program wakes anyway; raft's own would come from a timer for each of them.
func (n *Node) vigil(w *vigil, now time.Time) time.Duration {
	idle := n.timers.Heartbeat / 10
	n.noteLeader()
	switch n.raft.State() {
	case raft.Follower:
	case raft.Leader:
		w.followed = time.Time{}
		n.raft.VerifyLeader() // for the heartbeats alone
		return pulse.Next(now, n.pulse)
	default:
		w.followed = time.Time{}
		return idle
	}
	if w.followed.IsZero() {
		w.followed = now // a former leader's last contact is from before it led
	}
	last := n.raft.LastContact()
	if n.timers.NoPoke || last.IsZero() {
		return idle
	}
	since := min(now.Sub(last), now.Sub(w.followed))
	if left := n.timers.patience(n.rank()) - since; left > 0 {
		return left + time.Millisecond/2
	}
	if now.Sub(w.poked) > n.timers.Heartbeat {
		w.poked = now
		n.poke()
	}
	return pokeEvery
}

// noteLeader remembers who leads: once nobody does, a voter's rank goes by it.
func (n *Node) noteLeader() {
	if _, leader := n.raft.LeaderWithID(); leader != "" {
		n.last.Store(voterID(leader))
	}
}

// greetEvery is how often it is seen to that a connection to each voter is open.
const greetEvery = 2 * time.Second

// greet opens a connection for requests to each voter to which there is none. After a
// lost leader the first read goes to a new one, and asks all others: a handshake
// would come into it twice.
func (n *Node) greet() {
	if !n.greeting.CompareAndSwap(false, true) {
		return
	}
	n.work.Go(func() {
		defer n.greeting.Store(false)
		voters, err := n.Voters(n.closing)
		if err != nil {
			return
		}
		for _, v := range voters {
			if v.ID == n.id || n.wire.ready(v.Address) {
				continue
			}
			ctx, cancel := context.WithTimeout(n.closing, tryTime)
			if _, _, err := n.wire.ask(ctx, v.Address, request{Kind: askTerm}); err != nil {
				n.slog.Debug("cannot contact Raft voter", "voter", v.ID, "err", err)
			}
			cancel()
		}
	})
}

// rank is this voter's place among those that did not lead last.
func (n *Node) rank() int {
	n.noteLeader()
	voters, err := n.Voters(context.Background())
	if err != nil {
		return 0
	}
	leader := n.last.Load()
	rank := 0
	for _, v := range voters {
		if v.ID < n.id && v.ID != leader {
			rank++
		}
	}
	return rank
}

// setTimeout has raft's own heartbeats, which come every tenth to fifth of its timeout,
// later than ours while this voter leads, and yet within a lease. A leader uses that
// timeout for nothing else, and one that follows again has its former one at once.
func (n *Node) setTimeout(leads bool) {
	c := n.reload
	if leads {
		c.HeartbeatTimeout = max(10*n.pulse, n.timers.Lease)
		c.ElectionTimeout = max(c.ElectionTimeout, c.HeartbeatTimeout)
	}
	if err := n.raft.ReloadConfig(c); err != nil {
		n.slog.Error("cannot set Raft heartbeat timeout", "err", err)
	}
}

// poke makes raft look at its last contact now: that is what a decrease of the
// heartbeat timeout does.
func (n *Node) poke() {
	c := n.reload
	c.HeartbeatTimeout += time.Millisecond
	c.ElectionTimeout = max(c.ElectionTimeout, c.HeartbeatTimeout)
	for _, c := range []raft.ReloadableConfig{c, n.reload} {
		if err := n.raft.ReloadConfig(c); err != nil {
			n.slog.Error("cannot trigger Raft election check", "err", err)
			return
		}
	}
}
