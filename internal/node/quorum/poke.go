package quorum

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"github.com/holdfast-db/holdfast/internal/sys/pulse"
)

// refillEvery is how often the voter tries to reserve disk space again after it has used it.
const refillEvery = 15 * time.Second

// maintain runs the leader check, the connection warm-up and the disk reserve until the voter closes.
func (n *Node) maintain() {
	look := time.NewTimer(0)
	refill := time.NewTicker(refillEvery)
	preconnect := time.NewTimer(pulse.Next(time.Now(), preconnectEvery))
	defer look.Stop()
	defer refill.Stop()
	defer preconnect.Stop()
	var w leaderWatch
	for {
		select {
		case <-n.closing.Done():
			return
		case <-refill.C:
			n.refill()
		case <-preconnect.C:
			preconnect.Reset(pulse.Next(time.Now(), preconnectEvery))
			n.preconnect()
		case <-n.roleChanged:
			look.Reset(n.checkLeader(&w, time.Now()))
		case <-look.C:
			look.Reset(n.checkLeader(&w, time.Now()))
		}
	}
}

// refill reserves the disk space again. It may block on the disk.
func (n *Node) refill() {
	if n.spare.isReserved() || !n.refilling.CompareAndSwap(false, true) {
		return
	}
	n.work.Go(func() {
		defer n.refilling.Store(false)
		if err := n.spare.fill(); err != nil {
			n.slog.Warn("cannot restore the disk space reserved for Raft", "error", err)
		}
	})
}

// leaderWatch is a follower's state between leader checks.
type leaderWatch struct {
	followed time.Time // since when it has been a follower
	poked    time.Time
}

// checkLeader pokes raft if the leader has been silent too long, and returns the time until that can next
// be so, which spares an idle process needless wake-ups. On the leader it sends all heartbeats at once;
// raft would use a timer per follower.
func (n *Node) checkLeader(w *leaderWatch, now time.Time) time.Duration {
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
	if n.eager && last.IsZero() && w.poked.IsZero() && now.Sub(w.followed) >= time.Duration(n.rank())*n.timers.Lease/3 {
		w.poked = now
		n.poke()
	}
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

// noteLeader records the current leader, from which rank is computed after its loss.
func (n *Node) noteLeader() {
	if _, leader := n.raft.LeaderWithID(); leader != "" {
		n.last.Store(voterID(leader))
	}
}

// preconnectEvery is how often missing connections to other voters are opened.
const preconnectEvery = 2 * time.Second

// preconnect opens a request connection to each voter that has none. Otherwise the first read after the
// loss of a leader would wait for two TLS handshakes.
func (n *Node) preconnect() {
	if !n.preconnecting.CompareAndSwap(false, true) {
		return
	}
	n.work.Go(func() {
		defer n.preconnecting.Store(false)
		voters, err := n.Voters(n.closing)
		if err != nil {
			return
		}
		for _, v := range voters {
			if v.ID == n.id || n.wire.ready(v.Address) {
				continue
			}
			ctx, cancel := context.WithTimeout(n.closing, n.tryTime())
			if _, _, err := n.wire.ask(ctx, v.Address, request{Kind: askTerm}); err != nil {
				n.slog.Debug("cannot contact Raft voter", "voter", v.ID, "error", err)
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

// setTimeout lengthens raft's heartbeat timeout while this voter leads, so that raft's own heartbeats come
// later than checkLeader's but within the lease. A leader uses the timeout for nothing else. A follower
// gets its own back at once.
func (n *Node) setTimeout(leads bool) {
	c := n.reload
	if leads {
		c.HeartbeatTimeout = max(10*n.pulse, n.timers.Lease)
		c.ElectionTimeout = max(c.ElectionTimeout, c.HeartbeatTimeout)
	}
	if err := n.raft.ReloadConfig(c); err != nil {
		n.slog.Error("cannot set Raft heartbeat timeout", "error", err)
	}
}

// poke makes raft check its last contact now, by decreasing the heartbeat timeout.
func (n *Node) poke() {
	c := n.reload
	c.HeartbeatTimeout += time.Millisecond
	c.ElectionTimeout = max(c.ElectionTimeout, c.HeartbeatTimeout)
	for _, c := range []raft.ReloadableConfig{c, n.reload} {
		if err := n.raft.ReloadConfig(c); err != nil {
			n.slog.Error("cannot trigger Raft election check", "error", err)
			return
		}
	}
}
