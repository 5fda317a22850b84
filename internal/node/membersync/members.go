// Package membersync keeps this node's member list current, and settles which history wins when two
// agents disagree.
package membersync

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/lineage"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Syncer keeps the agent's connections and Postgres in step with the member list.
type Syncer struct {
	proc    *process.Process
	obs     *observe.Observations
	store   *store.Store
	client  *transport.Client
	peers   *transport.Peers
	inst    *instance.Instance
	founder func() (f change.Founder, inspected bool) // this node's disk, as bootstrap found it
	changed chan struct{}                             // wakes Run

	meeting sync.Mutex // keeps a bootstrap from starting between a decision of meet and its effect
}

// New returns a Syncer. inst is nil on a witness. Run starts it.
func New(p *process.Process, obs *observe.Observations, state *store.Store, client *transport.Client, peers *transport.Peers, inst *instance.Instance, founder func() (change.Founder, bool)) *Syncer {
	return &Syncer{proc: p, obs: obs, store: state, client: client, peers: peers, inst: inst, founder: founder, changed: make(chan struct{}, 1)}
}

// Wake signals that the member list may have changed. It never blocks.
func (s *Syncer) Wake() {
	wait.Signal(s.changed)
}

// Woken receives the signals of Wake. Only a bootstrap may use it, before Run starts.
func (s *Syncer) Woken() <-chan struct{} { return s.changed }

const (
	// Interval is how often silent members are sent the member list.
	Interval = time.Second
	// removalLinger lets a `cluster leave` on the leaving node see its result.
	removalLinger = 3 * time.Second
)

// adopt switches to a committed membership if it is newer.
func (s *Syncer) adopt(m cluster.Membership) error {
	return s.proc.Roster.Adopt(m, func(m cluster.Membership) {
		if !m.Admits(s.proc.OwnHost().Identity) {
			s.endAsRemoved()
			return
		}
		names, addresses := s.proc.PeersOf(m)
		s.proc.Log.Info("membership changed", "peers", names, "version", m.Version)
		s.client.SetPeers(names, addresses)
		s.peers.SetPeers(addresses)
		s.proc.Tell(cluster.PeersChanged{Peers: names})
		s.Wake()
	})
}

// endAsRemoved ends the agent of a node that the member list no longer admits.
func (s *Syncer) endAsRemoved() {
	s.proc.Log.Warn("this node was removed from the cluster; stopping")
	s.peers.SetPeers(nil)
	v := s.obs.Latest()
	n, listed := v.ClusterState.Node(s.proc.Self)
	leftAsStandby := v.Known && !v.Primary && (!listed || n.Leaving)
	if leftAsStandby {
		time.AfterFunc(removalLinger, func() { s.proc.Cancel(process.ErrRemoved) })
		return
	}
	s.proc.Cancel(process.ErrRemoved)
}

// Run applies changes of the membership until ctx ends.
func (s *Syncer) Run(ctx context.Context) {
	var enforced cluster.Membership
	var warned time.Time
	for {
		tick := time.After(pulse.Next(time.Now(), Interval))
		if wait.Until(ctx, Interval/20, func() bool { return !s.proc.Recovering() }) != nil {
			return
		}
		v := s.obs.Latest()
		pg := v.Postgres
		err := s.adopt(v.ClusterState.Membership)
		if m := s.proc.Roster.Current(); m.Version > 0 && m.Admits(s.proc.OwnHost().Identity) {
			if slots := staleSlots(m, pg); pg.Running && (m.After(enforced) || len(slots) > 0) {
				revokeErr := s.inst.RevokeReplication(ctx, slots)
				err = errors.Join(err, revokeErr)
				if revokeErr == nil {
					enforced = m
				}
			}
			if v.Leads && len(m.Hosts) > len(v.ClusterState.Nodes) {
				err = errors.Join(err, s.revokeLeft(ctx))
			}
			if h, _ := m.Host(s.proc.Self); h != s.proc.OwnHost() {
				err = errors.Join(err, s.announceSelf(ctx))
			}
		}
		if err != nil && ctx.Err() == nil && time.Since(warned) > time.Minute {
			warned = time.Now()
			s.proc.Log.Warn("cannot apply the membership yet", "error", err)
		}
		s.ExchangeWithSilent(ctx)
		select {
		case <-ctx.Done():
			return
		case <-tick:
		case <-s.changed:
		}
	}
}

// staleSlots returns the replication slots of removed members.
func staleSlots(m cluster.Membership, pg cluster.Postgres) (names []string) {
	for _, s := range pg.Slots {
		removed := slices.ContainsFunc(m.Removed, func(id cluster.Identity) bool { return id.Name == s.Member.Node })
		if h, _ := m.Host(s.Member.Node); removed && h.Postgres == "" {
			names = append(names, s.Name)
		}
	}
	return names
}

// revokeLeft is the Raft leader's last step of a removal.
func (s *Syncer) revokeLeft(ctx context.Context) error {
	n := s.store.Voter()
	if n == nil {
		return nil
	}
	_, err := s.store.Update(ctx, func(r *cluster.ClusterState) error {
		voters, err := n.Voters(ctx)
		if err != nil || !n.Status().Leads {
			return err
		}
		var ids []uint64
		for _, v := range voters {
			ids = append(ids, v.ID)
		}
		change.Revoke(r, ids)
		return nil
	})
	return err
}

// VoterAddress returns the agent address of the member with this Raft voter ID, or "".
func (s *Syncer) VoterAddress(voter uint64) string {
	for _, m := range s.proc.Roster.Current().Hosts {
		n, _ := s.obs.Latest().ClusterState.Node(m.Name)
		if n.Voter == voter || s.obs.LastHeartbeat(m.Name).Voter == voter {
			return m.Address
		}
		isInitialMember := m.ID == ""
		if isInitialMember && lineage.FounderID(s.proc.CA, string(m.Name)) == voter {
			return m.Address
		}
	}
	return ""
}
