package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/membership"
)

// joinRequest asks a member to add the sender, or to update its entry.
type joinRequest struct {
	Cluster string       `json:"cluster"`
	Profile string       `json:"profile"`
	Host    cluster.Host `json:"host"`
}

type joinResponse struct {
	Reply      Reply              `json:"reply"`
	Membership cluster.Membership `json:"membership"`
}

// join makes a node with a certificate from `cluster join` a member. It retries until a
// member accepts or refuses.
func (a *agent) join(ctx context.Context, d cluster.Disk) error {
	for said := ""; a.roster.Current().Version == 0; {
		err := a.tryJoin(ctx, d)
		if err == nil || errors.Is(err, ErrRefused) {
			return err
		}
		if text := "waiting to join the cluster: " + err.Error(); text != said {
			said = text
			a.log.Info("waiting to join the cluster", "err", err)
			a.o.Notify("STATUS=waiting to join the cluster")
			a.begins(text)
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(rosterInterval):
		}
	}
	return nil
}

func (a *agent) tryJoin(ctx context.Context, d cluster.Disk) error {
	m, err := a.newestRoster(ctx)
	switch self := a.ownHost().Identity; {
	case err != nil:
		return err
	case slices.Contains(m.Removed, self):
		return refusal(membership.NotMember(a.self))
	case m.Version > 0 && m.Admits(self):
		return a.adopt(m)
	case d.HasVoter || d.HasPromise || d.Incarnation != 0:
		return refusal(fmt.Errorf("%s belongs to an earlier member: move it and the data directory away", a.c.State))
	}
	return a.requestJoin(ctx, m)
}

// announceSelf publishes a changed address, zone or priority in this node's node.yaml.
func (a *agent) announceSelf(ctx context.Context) error {
	if m := a.roster.Current(); len(m.Hosts) > 1 {
		return a.requestJoin(ctx, m) // the local voter may be unreachable at its new address
	}
	_, err := a.updateState(ctx, func(r *cluster.Register) error { return membership.Join(r, a.ownHost()) })
	return err
}

// requestJoin asks the members of m in turn.
func (a *agent) requestJoin(ctx context.Context, m cluster.Membership) error {
	err := errNobody
	for _, h := range m.Hosts {
		if h.Address == a.member.Address || h.Identity == a.ownHost().Identity {
			continue
		}
		var r joinResponse
		err = a.ask.postOnce(ctx, h, 2*updateWithin, pathJoin, joinRequest{a.c.Cluster, a.c.Profile, a.ownHost()}, &r)
		switch {
		case err != nil:
		case r.Reply.OK:
			return a.adopt(r.Membership)
		case r.Reply.Unknown:
			err = errors.New(r.Reply.Text)
		default:
			return refusal(errors.New(r.Reply.Text))
		}
	}
	return err
}

// serveJoin answers pathJoin. A certificate from the CA is the permission to join.
func (a *agent) serveJoin(ctx context.Context, from cluster.Identity, q joinRequest) joinResponse {
	q.Host.Identity = from
	if err := a.checkJoin(ctx, q); err != nil {
		return joinResponse{Reply: replyOf(err)}
	}
	r, err := a.updateState(ctx, func(r *cluster.Register) error {
		if err := membership.Record(r, a.roster.Current()); err != nil {
			return refusal(err)
		}
		return refusal(membership.Join(r, q.Host))
	})
	if err != nil {
		return joinResponse{Reply: replyOf(err)}
	}
	return joinResponse{replyOf(a.adopt(r.Membership)), r.Membership}
}

func (a *agent) checkJoin(ctx context.Context, q joinRequest) error {
	ping := func(h cluster.Host) error {
		return a.ask.postOnce(ctx, h, 2*dialWithin, pathMembers, rosterMessage{}, &rosterMessage{})
	}
	m := a.roster.Current()
	old, _ := m.Host(q.Host.Name)
	known := old.Identity == q.Host.Identity
	switch {
	case a.memberID != "" && m.Version == 0:
		return fmt.Errorf("%s has not joined yet either", a.self)
	case slices.Contains(m.Removed, q.Host.Identity):
		return refusal(membership.NotMember(q.Host.Name))
	case q.Cluster != a.c.Cluster || !known && q.Profile != a.c.Profile:
		return refusal(fmt.Errorf("node.yaml must have `cluster: %s` and `profile: %s`, like the other members", a.c.Cluster, a.c.Profile))
	case known && old.Address != q.Host.Address && ping(old) == nil:
		return refusal(fmt.Errorf("an agent named %s still runs at %s: stop it first", old.Name, old.Address))
	}
	if err := ping(q.Host); err != nil { // an unreachable voter could cost the cluster its majority
		return fmt.Errorf("%s cannot reach this node at %s (%s): check the address and the firewall", a.self, q.Host.Address, shortError(err))
	}
	return nil
}

// awaitContact delays the bootstrap of a one-member cluster. If the cluster has grown and
// this host lost its disk, the other members send their list meanwhile.
func (a *agent) awaitContact(ctx context.Context) {
	if len(a.ask.peers()) > 0 {
		return
	}
	select {
	case <-ctx.Done():
	case <-time.After(2 * rosterInterval):
	}
}
