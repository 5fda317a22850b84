package membersync

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// JoinRequest asks a member to add the sender, or to update its entry.
type JoinRequest struct {
	Cluster string       `json:"cluster"`
	Profile string       `json:"profile"`
	Host    cluster.Host `json:"host"`
}

// JoinResponse answers a JoinRequest.
type JoinResponse struct {
	Reply      api.Reply          `json:"reply"`
	Membership cluster.Membership `json:"membership"`
}

// Join makes a node with a certificate from `cluster join` a member. It retries until a
// member accepts or refuses.
func (s *Syncer) Join(ctx context.Context, d cluster.Disk) error {
	for said := ""; s.proc.Roster.Current().Version == 0; {
		err := s.tryJoin(ctx, d)
		if err == nil || errors.Is(err, process.ErrRefused) {
			return err
		}
		if text := "waiting to join the cluster: " + err.Error(); text != said {
			said = text
			s.proc.Log.Info("waiting to join the cluster", "error", err)
			s.proc.Options.Notify("STATUS=waiting to join the cluster")
			s.obs.SetStartup(text)
		}
		if !wait.Sleep(ctx, Interval) {
			return context.Cause(ctx)
		}
	}
	return nil
}

func (s *Syncer) tryJoin(ctx context.Context, d cluster.Disk) error {
	m, err := s.newestRoster(ctx)
	if err != nil {
		return err
	}
	switch change.DecideArrival(s.proc.OwnHost().Identity, d, m) {
	case change.RefuseRemoved:
		return process.Refusal(change.NotMember(s.proc.Self))
	case change.AdoptList:
		return s.adopt(m)
	case change.RefuseDisk:
		return process.Refusal(fmt.Errorf("%s belongs to an earlier member: move it and the data directory away, and keep them until the cluster is known to have all their commits", s.proc.Config.State))
	}
	return s.requestJoin(ctx, m)
}

// announceSelf publishes a changed address, zone or priority in this node's node.yaml.
func (s *Syncer) announceSelf(ctx context.Context) error {
	if m := s.proc.Roster.Current(); len(m.Hosts) > 1 {
		return s.requestJoin(ctx, m) // the local voter may be unreachable at its new address
	}
	_, err := s.store.Update(ctx, func(r *cluster.ClusterState) error { return change.Join(r, s.proc.OwnHost()) })
	return err
}

// requestJoin asks the members of m in turn.
func (s *Syncer) requestJoin(ctx context.Context, m cluster.Membership) error {
	err := store.ErrNoPeer
	for _, h := range m.Hosts {
		if h.Address == s.proc.Member.Address || h.Identity == s.proc.OwnHost().Identity {
			continue
		}
		var r JoinResponse
		err = s.client.PostOnce(ctx, h, 2*store.UpdateTimeout, transport.PathJoin, JoinRequest{s.proc.Config.Cluster, s.proc.Config.Profile, s.proc.OwnHost()}, &r)
		switch {
		case err != nil:
		case r.Reply.OK:
			return s.adopt(r.Membership)
		case r.Reply.Unknown:
			err = errors.New(r.Reply.Text)
		default:
			return process.Refusal(errors.New(r.Reply.Text))
		}
	}
	return err
}

// ServeJoin answers transport.PathJoin. A certificate from the CA is the permission to join.
func (s *Syncer) ServeJoin(ctx context.Context, from cluster.Identity, q JoinRequest) JoinResponse {
	q.Host.Identity = from
	if err := s.checkJoin(ctx, q); err != nil {
		return JoinResponse{Reply: store.ReplyOf(err)}
	}
	r, err := s.store.Update(ctx, func(r *cluster.ClusterState) error {
		return process.Refusal(change.Admit(r, q.Host, s.proc.Roster.Current(), time.Now()))
	})
	if err != nil {
		return JoinResponse{Reply: store.ReplyOf(err)}
	}
	return JoinResponse{store.ReplyOf(s.adopt(r.Membership)), r.Membership}
}

// checkJoin returns why q cannot be accepted. The sender retries unless that is a refusal.
func (s *Syncer) checkJoin(ctx context.Context, q JoinRequest) error {
	ping := func(h cluster.Host) error {
		return s.client.PostOnce(ctx, h, 2*transport.DialTimeout, transport.PathMembers, Message{}, &Message{})
	}
	m := s.proc.Roster.Current()
	old, _ := m.Host(q.Host.Name)
	known := old.Identity == q.Host.Identity
	switch {
	case s.proc.Recovering():
		return fmt.Errorf("%s is recovering the cluster", s.proc.Self)
	case s.proc.MemberID != "" && m.Version == 0:
		return fmt.Errorf("%s has not joined yet either", s.proc.Self)
	case slices.Contains(m.Removed, q.Host.Identity):
		return process.Refusal(change.NotMember(q.Host.Name))
	case q.Cluster != s.proc.Config.Cluster || !known && q.Profile != s.proc.Config.Profile:
		return process.Refusal(fmt.Errorf("node.yaml must have `cluster: %s` and `profile: %s`, like the other members", s.proc.Config.Cluster, s.proc.Config.Profile))
	case known && old.Address != q.Host.Address && ping(old) == nil:
		return process.Refusal(fmt.Errorf("an agent named %s still runs at %s: stop it first", old.Name, old.Address))
	}
	if err := ping(q.Host); err != nil {
		return fmt.Errorf("%s cannot reach this node at %s (%s): check the address and the firewall", s.proc.Self, q.Host.Address, api.ShortError(err))
	}
	return nil
}
