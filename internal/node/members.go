package node

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// memberSync keeps the agent's connections and Postgres in step with the member list.
type memberSync struct {
	*process
	obs     *observations
	store   *stateStore
	client  *transport.Client
	peers   *transport.Peers
	inst    *instance.Instance
	founder func() (f change.Founder, inspected bool) // this node's disk, as bootstrap found it
	changed chan struct{}                             // wakes run

	meeting sync.Mutex // keeps a bootstrap from starting between a decision of meet and its effect
}

// newMemberSync returns a Syncer. inst is nil on a witness. Run starts it.
func newMemberSync(p *process, obs *observations, state *stateStore, client *transport.Client, peers *transport.Peers, inst *instance.Instance, founder func() (change.Founder, bool)) *memberSync {
	return &memberSync{process: p, obs: obs, store: state, client: client, peers: peers, inst: inst, founder: founder, changed: make(chan struct{}, 1)}
}

// wake signals that the member list may have changed. It never blocks.
func (ms *memberSync) wake() {
	select {
	case ms.changed <- struct{}{}:
	default:
	}
}

// woken receives the signals of Wake. Only a bootstrap may use it, before Run starts.
func (ms *memberSync) woken() <-chan struct{} { return ms.changed }

const (
	// rosterInterval is how often silent members are sent the member list.
	rosterInterval = time.Second
	// removalLinger lets a `cluster leave` on the leaving node see its result.
	removalLinger = 3 * time.Second
)

// adopt switches to a committed membership if it is newer.
func (ms *memberSync) adopt(m cluster.Membership) error {
	return ms.roster.Adopt(m, func(m cluster.Membership) {
		if !m.Admits(ms.ownHost().Identity) {
			ms.endAsRemoved()
			return
		}
		names, addresses := ms.peersOf(m)
		ms.log.Info("membership changed", "peers", names, "version", m.Version)
		ms.client.SetPeers(names, addresses)
		ms.peers.SetPeers(addresses)
		ms.tell(cluster.PeersChanged{Peers: names})
		ms.wake()
	})
}

func (ms *memberSync) endAsRemoved() {
	ms.log.Warn("this node was removed from the cluster; stopping")
	ms.peers.SetPeers(nil)
	v := ms.obs.now()
	if n, listed := v.ClusterState.Node(ms.self); v.Known && !v.Primary && (!listed || n.Leaving) {
		time.AfterFunc(removalLinger, func() { ms.cancel(errRemoved) })
		return
	}
	ms.cancel(errRemoved)
}

// run applies changes of the membership until ctx ends.
func (ms *memberSync) run(ctx context.Context) {
	var enforced cluster.Membership
	var warned time.Time
	for {
		tick := time.After(pulse.Next(time.Now(), rosterInterval))
		if wait.Until(ctx, rosterInterval/20, func() bool { return !ms.recovering.Load() }) != nil {
			return
		}
		v := ms.obs.now()
		pg := v.pg
		err := ms.adopt(v.ClusterState.Membership)
		if m := ms.roster.Current(); m.Version > 0 && m.Admits(ms.ownHost().Identity) {
			if slots := staleSlots(m, pg); pg.Running && (m.After(enforced) || len(slots) > 0) {
				revokeErr := ms.inst.RevokeReplication(ctx, slots)
				if err = errors.Join(err, revokeErr); revokeErr == nil {
					enforced = m
				}
			}
			if v.Leads && len(m.Hosts) > len(v.ClusterState.Nodes) {
				err = errors.Join(err, ms.revokeLeft(ctx))
			}
			if h, _ := m.Host(ms.self); h != ms.ownHost() {
				err = errors.Join(err, ms.announceSelf(ctx))
			}
		}
		if err != nil && ctx.Err() == nil && time.Since(warned) > time.Minute {
			warned = time.Now()
			ms.log.Warn("cannot apply the membership yet", "err", err)
		}
		ms.exchangeWithSilent(ctx)
		select {
		case <-ctx.Done():
			return
		case <-tick:
		case <-ms.changed:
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
func (ms *memberSync) revokeLeft(ctx context.Context) error {
	n := ms.store.now()
	if n == nil {
		return nil
	}
	_, err := ms.store.update(ctx, func(r *cluster.ClusterState) error {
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

// voterAddress is where the roster has a voter's node; empty: it is nobody's.
func (ms *memberSync) voterAddress(voter uint64) string {
	for _, m := range ms.roster.Current().Hosts {
		id := m.Name
		if n, _ := ms.obs.now().ClusterState.Node(id); n.Voter == voter || ms.obs.heard(id).Voter == voter || m.ID == "" && founderID(ms.ca, string(id)) == voter {
			return m.Address
		}
	}
	return ""
}
