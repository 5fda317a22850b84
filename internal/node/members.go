package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// memberSync keeps the agent's connections and Postgres in step with the member list.
type memberSync struct {
	*process
	obs     *observations
	store   *stateStore
	client  *transport.Client
	peers   *transport.Peers
	inst    *instance.Instance
	startup *bootstrapper
	changed chan struct{} // wakes run
}

// Any certificate from the cluster's CA may use these two paths. All others need a member's.
const (
	pathMembers = "/members"
	pathJoin    = "/join"
)

const (
	// rosterInterval is how often silent members are sent the member list.
	rosterInterval = time.Second
	// removalLinger lets a `cluster leave` on the leaving node see its result.
	removalLinger = 3 * time.Second
)

// errRemoved ends the agent of a node that is no longer a member.
var errRemoved = errors.New("removed from the cluster")

// errRemovedEarlier is errRemoved at a later start.
var errRemovedEarlier = fmt.Errorf("%w earlier", errRemoved)

// rosterMessage is the request and the response of pathMembers.
type rosterMessage struct {
	System     string             `json:"system,omitempty"`
	Membership cluster.Membership `json:"membership"`
}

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
		wake(ms.changed)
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

// stopRemoved stops the Postgres of a removed node and returns the agent's last error.
func stopRemoved(ctx context.Context, o Options, cause error) error {
	err := refusal(membership.NotMember(cluster.NodeID(o.Config.Node)))
	if self, _ := o.Config.Self(); self.Witness {
		return err
	}
	if err = errors.Join(err, stopAlone(ctx, o)); errors.Is(cause, errRemovedEarlier) {
		return err // a supervisor's restarts must not repeat the hook
	}
	return errors.Join(err, runOfflineHook(ctx, o, ""))
}

// refusal wraps a non-nil error in ErrRefused.
func refusal(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrRefused, err)
}

// wake signals a channel with a buffer of one and never blocks.
func wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// run applies changes of the membership until ctx ends.
func (ms *memberSync) run(ctx context.Context) {
	tick := time.NewTicker(rosterInterval)
	defer tick.Stop()
	var enforced cluster.Membership
	var warned time.Time
	for {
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
		case <-tick.C:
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
		membership.Revoke(r, ids)
		return nil
	})
	return err
}

// exchangeWithSilent compares member lists with the peers that send no heartbeats.
// One side may have missed a change, and Raft cannot tell it while it rejects the other.
func (ms *memberSync) exchangeWithSilent(ctx context.Context) {
	for _, id := range ms.client.Peers() {
		if time.Since(ms.obs.heard(id).at) <= rosterInterval {
			continue
		}
		ms.work.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, 2*rosterInterval)
			defer cancel()
			var theirs rosterMessage
			if ms.client.Post(ctx, id, pathMembers, rosterMessage{ms.store.knownSystem(), ms.roster.Current()}, &theirs) == nil {
				ms.learnRoster(theirs)
			}
		})
	}
}

// serveRoster answers pathMembers. A removed member learns only that it was removed.
func (ms *memberSync) serveRoster(_ context.Context, from cluster.Identity, theirs rosterMessage) rosterMessage {
	m := ms.roster.Current()
	if slices.Contains(m.Removed, from) {
		return rosterMessage{Membership: cluster.Membership{Generation: m.Generation, Version: m.Version, Removed: []cluster.Identity{from}}}
	}
	if theirs.Membership.Admits(from) && theirs.Membership.Admits(ms.ownHost().Identity) {
		ms.learnRoster(theirs)
	}
	return rosterMessage{ms.store.knownSystem(), ms.roster.Current()}
}

// learnRoster adopts a peer's member list, unless this node has bootstrapped a separate
// cluster: their Raft logs must never meet.
func (ms *memberSync) learnRoster(theirs rosterMessage) {
	if ms.startup.isBootstrapping() || !theirs.Membership.After(ms.roster.Current()) {
		return
	}
	if ms.startup.checkSystem(theirs.System); ms.ctx.Err() == nil {
		_ = ms.adopt(theirs.Membership) // run retries and logs a failed write
	}
}

// newestRoster asks all peers for their member list.
func (ms *memberSync) newestRoster(ctx context.Context) (newest cluster.Membership, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*transport.DialTimeout)
	defer cancel()
	peers := ms.client.Peers()
	answers, errs := make([]rosterMessage, len(peers)), make([]error, len(peers))
	var all sync.WaitGroup
	for i, id := range peers {
		all.Go(func() { errs[i] = ms.client.Post(ctx, id, pathMembers, rosterMessage{}, &answers[i]) })
	}
	further := ms.askContacts(ctx)
	all.Wait()
	for _, x := range further {
		answers, errs = append(answers, x), append(errs, nil)
	}
	first := slices.Index(errs, nil)
	if first < 0 {
		return newest, fmt.Errorf("no member in node.yaml answers with the current version of holdfast: %w", errors.Join(append(errs, errNobody)...))
	}
	newest = answers[first].Membership
	for _, x := range answers {
		if x.Membership.After(newest) {
			newest = x.Membership
		}
	}
	return newest, nil
}

// askContacts returns the committed member lists of the platform's contacts. After a
// recovery, they may be the only members left.
func (ms *memberSync) askContacts(ctx context.Context) (answers []rosterMessage) {
	ctx, cancel := context.WithTimeout(ctx, 2*transport.DialTimeout)
	defer cancel()
	var all sync.WaitGroup
	var mu sync.Mutex
	for id, address := range ms.platform().Contacts() {
		all.Go(func() {
			var theirs rosterMessage
			if ms.client.PostByName(ctx, id, address, pathMembers, rosterMessage{}, &theirs) == nil && theirs.Membership.Version > 0 {
				mu.Lock()
				defer mu.Unlock()
				answers = append(answers, theirs)
			}
		})
	}
	all.Wait()
	return answers
}

// voterStarting reports whether adding a voter should wait for it to run. Its vote may be
// needed at once, as when a cluster grows from one member to two.
func (ms *memberSync) voterStarting(x cluster.ReplaceVoter) bool {
	r := ms.obs.now().ClusterState
	return x.New != 0 && r.Membership.Version > 0 && ms.obs.heard(x.Node).Voter != x.New &&
		(len(r.Nodes) == 2 || time.Since(ms.obs.heard(x.Node).at) < ms.timing.Suspect)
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

// announceSelf publishes a changed address, zone or priority in this node's node.yaml.
func (ms *memberSync) announceSelf(ctx context.Context) error {
	if m := ms.roster.Current(); len(m.Hosts) > 1 {
		return ms.requestJoin(ctx, m) // the local voter may be unreachable at its new address
	}
	_, err := ms.store.update(ctx, func(r *cluster.ClusterState) error { return membership.Join(r, ms.ownHost()) })
	return err
}

// requestJoin asks the members of m in turn.
func (ms *memberSync) requestJoin(ctx context.Context, m cluster.Membership) error {
	err := errNobody
	for _, h := range m.Hosts {
		if h.Address == ms.member.Address || h.Identity == ms.ownHost().Identity {
			continue
		}
		var r joinResponse
		err = ms.client.PostOnce(ctx, h, 2*updateWithin, pathJoin, joinRequest{ms.c.Cluster, ms.c.Profile, ms.ownHost()}, &r)
		switch {
		case err != nil:
		case r.Reply.OK:
			return ms.adopt(r.Membership)
		case r.Reply.Unknown:
			err = errors.New(r.Reply.Text)
		default:
			return refusal(errors.New(r.Reply.Text))
		}
	}
	return err
}

// serveJoin answers pathJoin. A certificate from the CA is the permission to join.
func (ms *memberSync) serveJoin(ctx context.Context, from cluster.Identity, q joinRequest) joinResponse {
	q.Host.Identity = from
	if err := ms.checkJoin(ctx, q); err != nil {
		return joinResponse{Reply: replyOf(err)}
	}
	r, err := ms.store.update(ctx, func(r *cluster.ClusterState) error {
		if err := membership.Record(r, ms.roster.Current()); err != nil {
			return refusal(err)
		}
		return refusal(membership.Join(r, q.Host))
	})
	if err != nil {
		return joinResponse{Reply: replyOf(err)}
	}
	return joinResponse{replyOf(ms.adopt(r.Membership)), r.Membership}
}

func (ms *memberSync) checkJoin(ctx context.Context, q joinRequest) error {
	ping := func(h cluster.Host) error {
		return ms.client.PostOnce(ctx, h, 2*transport.DialTimeout, pathMembers, rosterMessage{}, &rosterMessage{})
	}
	m := ms.roster.Current()
	old, _ := m.Host(q.Host.Name)
	known := old.Identity == q.Host.Identity
	switch {
	case ms.memberID != "" && m.Version == 0:
		return fmt.Errorf("%s has not joined yet either", ms.self)
	case slices.Contains(m.Removed, q.Host.Identity):
		return refusal(membership.NotMember(q.Host.Name))
	case q.Cluster != ms.c.Cluster || !known && q.Profile != ms.c.Profile:
		return refusal(fmt.Errorf("node.yaml must have `cluster: %s` and `profile: %s`, like the other members", ms.c.Cluster, ms.c.Profile))
	case known && old.Address != q.Host.Address && ping(old) == nil:
		return refusal(fmt.Errorf("an agent named %s still runs at %s: stop it first", old.Name, old.Address))
	}
	if err := ping(q.Host); err != nil { // an unreachable voter could cost the cluster its majority
		return fmt.Errorf("%s cannot reach this node at %s (%s): check the address and the firewall", ms.self, q.Host.Address, api.ShortError(err))
	}
	return nil
}
