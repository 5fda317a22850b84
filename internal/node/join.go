package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// joinRequest asks a member to add the sender, or to update its entry.
type joinRequest struct {
	Cluster string       `json:"cluster"`
	Profile string       `json:"profile"`
	Host    cluster.Host `json:"host"`
}

type joinResponse struct {
	Reply      api.Reply          `json:"reply"`
	Membership cluster.Membership `json:"membership"`
}

// join makes a node with a certificate from `cluster join` a member. It retries until a
// member accepts or refuses.
func (ms *memberSync) join(ctx context.Context, d cluster.Disk) error {
	for said := ""; ms.roster.Current().Version == 0; {
		err := ms.tryJoin(ctx, d)
		if err == nil || errors.Is(err, ErrRefused) {
			return err
		}
		if text := "waiting to join the cluster: " + err.Error(); text != said {
			said = text
			ms.log.Info("waiting to join the cluster", "err", err)
			ms.o.Notify("STATUS=waiting to join the cluster")
			ms.obs.setStartup(text)
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(rosterInterval):
		}
	}
	return nil
}

func (ms *memberSync) tryJoin(ctx context.Context, d cluster.Disk) error {
	m, err := ms.newestRoster(ctx)
	if err != nil {
		return err
	}
	switch change.DecideArrival(ms.ownHost().Identity, d, m) {
	case change.RefuseRemoved:
		return refusal(change.NotMember(ms.self))
	case change.AdoptList:
		return ms.adopt(m)
	case change.RefuseDisk:
		return refusal(fmt.Errorf("%s belongs to an earlier member: move it and the data directory away, and keep them until the cluster is known to have all their commits", ms.c.State))
	}
	return ms.requestJoin(ctx, m)
}

// announceSelf publishes a changed address, zone or priority in this node's node.yaml.
func (ms *memberSync) announceSelf(ctx context.Context) error {
	if m := ms.roster.Current(); len(m.Hosts) > 1 {
		return ms.requestJoin(ctx, m) // the local voter may be unreachable at its new address
	}
	_, err := ms.store.update(ctx, func(r *cluster.ClusterState) error { return change.Join(r, ms.ownHost()) })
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
		return refusal(change.Admit(r, q.Host, ms.roster.Current(), time.Now()))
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
	case ms.recovering.Load():
		return fmt.Errorf("%s is recovering the cluster", ms.self)
	case ms.memberID != "" && m.Version == 0:
		return fmt.Errorf("%s has not joined yet either", ms.self)
	case slices.Contains(m.Removed, q.Host.Identity):
		return refusal(change.NotMember(q.Host.Name))
	case q.Cluster != ms.c.Cluster || !known && q.Profile != ms.c.Profile:
		return refusal(fmt.Errorf("node.yaml must have `cluster: %s` and `profile: %s`, like the other members", ms.c.Cluster, ms.c.Profile))
	case known && old.Address != q.Host.Address && ping(old) == nil:
		return refusal(fmt.Errorf("an agent named %s still runs at %s: stop it first", old.Name, old.Address))
	}
	if err := ping(q.Host); err != nil {
		return fmt.Errorf("%s cannot reach this node at %s (%s): check the address and the firewall", ms.self, q.Host.Address, api.ShortError(err))
	}
	return nil
}
