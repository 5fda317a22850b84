package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// This file compares member lists and lineages with other agents. Raft cannot do that,
// because each side may reject the other.

// rosterMessage is the request and the response of pathMembers.
type rosterMessage struct {
	System     string             `json:"system,omitempty"`
	Membership cluster.Membership `json:"membership"`
	Lineage    change.Lineage     `json:"lineage,omitzero"`
	Recovering bool               `json:"recovering,omitempty"` // the list is withheld
}

// rosterAnswer is a response and its sender.
type rosterAnswer struct {
	from cluster.Identity
	rosterMessage
}

func (m rosterMessage) Side(from cluster.Identity) change.Side {
	s := change.Side{Identity: from, Lineage: m.Lineage, Members: m.Membership}
	if s.Lineage.Born == 0 { // an older agent, whose cluster has no Origin
		s.Lineage = change.LineageOf(cluster.ClusterState{}, m.System)
	}
	return s
}

func (s *memberSync) ownRoster() rosterMessage {
	return newRosterMessage(s.proc.Roster.Current(), s.proc.Lineage.Get(), s.store.SystemID())
}

// newRosterMessage never sets System without Lineage, which would pass for an older agent's message.
func newRosterMessage(members cluster.Membership, l change.Lineage, system string) rosterMessage {
	m := rosterMessage{Membership: members, Lineage: l}
	if m.Lineage.Born != 0 {
		m.System = system
	}
	return m
}

// ExchangeWithSilent compares lists with the peers that send no heartbeats, and with the hosts
// that a recovery removed.
func (s *memberSync) ExchangeWithSilent(ctx context.Context) {
	ours := s.ownRoster()
	silent := slices.DeleteFunc(slices.Clone(ours.Membership.Hosts), func(h cluster.Host) bool {
		return h.Name == s.proc.Self || time.Since(s.obs.LastHeartbeat(h.Name).At) <= rosterInterval
	})
	for _, h := range append(silent, change.FormerContacts(ours.Membership, time.Now())...) {
		s.proc.Work.Go(func() {
			q, theirs := ours, rosterMessage{}
			q.Membership = change.ListFor(ours.Membership, h.Identity)
			var err error
			if ours.Membership.Version == 0 { // node.yaml has no member IDs
				ctx, cancel := context.WithTimeout(ctx, 2*rosterInterval)
				defer cancel()
				err = s.client.Post(ctx, h.Name, pathMembers, q, &theirs)
			} else {
				err = s.client.PostOnce(ctx, h, 2*rosterInterval, pathMembers, q, &theirs)
			}
			if err == nil {
				s.meet(h.Identity, theirs)
			}
		})
	}
}

// ServeMembers answers pathMembers.
func (s *memberSync) ServeMembers(_ context.Context, from cluster.Identity, theirs rosterMessage) rosterMessage {
	if s.proc.Recovering.Load() {
		return rosterMessage{Recovering: true}
	}
	if change.Heeds(s.ownRoster().Side(s.proc.OwnHost().Identity), theirs.Side(from)) {
		s.meet(from, theirs)
	}
	ours := s.ownRoster()
	ours.Membership = change.ListFor(ours.Membership, from)
	return ours
}

// meet carries out change.Meet.
func (s *memberSync) meet(from cluster.Identity, theirs rosterMessage) {
	s.meeting.Lock()
	defer s.meeting.Unlock()
	self, inspected := s.founder()
	if !inspected || theirs.Recovering || s.proc.Recovering.Load() {
		return
	}
	last := s.store.Logged()
	m := change.Meeting{Ours: s.ownRoster().Side(s.proc.OwnHost().Identity), Theirs: theirs.Side(from), Logged: last.Membership,
		HasVoter: self.Voter != 0, SoleVoter: s.store.VotesAlone(s.proc.Ctx, last)}
	switch change.Meet(m) {
	case change.Adopt:
		_ = s.adopt(theirs.Membership) // run retries and logs a failed write
	case change.Yield:
		s.proc.Cancel(&yieldError{Peer: from.Name, Membership: theirs.Membership, Lineage: m.Theirs.Lineage})
	case change.Withdraw:
		s.proc.Log.Error("another cluster has this name and CA, and takes precedence", "met", from.Name)
		theirs.Membership.Version = max(theirs.Membership.Version, 1) // so that it is stored
		if err := s.proc.Roster.Replace(theirs.Membership); err != nil {
			s.proc.Log.Error("cannot save the member list", "err", err)
		}
		s.proc.Cancel(errRemoved)
	}
}

// BetweenMeetings runs f while no decision about another agent's history is being made or carried out.
func (s *memberSync) BetweenMeetings(f func()) {
	s.meeting.Lock()
	defer s.meeting.Unlock()
	f()
}

// MeetContacts compares histories with the platform's contacts, before a bootstrap. It refuses
// if one of them belongs to a cluster that was bootstrapped without this node.
func (s *memberSync) MeetContacts(ctx context.Context) error {
	for _, theirs := range s.askContacts(ctx) {
		if change.BootstrappedWithout(s.proc.OwnHost().Identity, theirs.Side(theirs.from)) {
			return refusal(change.NotMember(s.proc.Self))
		}
		s.meet(theirs.from, theirs.rosterMessage)
	}
	return nil
}

// newestRoster asks all peers for their member list.
func (s *memberSync) newestRoster(ctx context.Context) (newest cluster.Membership, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*transport.DialTimeout)
	defer cancel()
	peers := s.client.Peers()
	answers, errs := make([]rosterMessage, len(peers)), make([]error, len(peers))
	var all sync.WaitGroup
	for i, id := range peers {
		all.Go(func() { errs[i] = s.client.Post(ctx, id, pathMembers, rosterMessage{}, &answers[i]) })
	}
	further := s.askContacts(ctx)
	all.Wait()
	for _, x := range further {
		answers, errs = append(answers, x.rosterMessage), append(errs, nil)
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

// askContacts returns the member lists of those of the platform's contacts that belong to a cluster.
// After a recovery, they may be the only members left.
func (s *memberSync) askContacts(ctx context.Context) (answers []rosterAnswer) {
	ctx, cancel := context.WithTimeout(ctx, 2*transport.DialTimeout)
	defer cancel()
	var all sync.WaitGroup
	var mu sync.Mutex
	for id, address := range s.proc.Platform().Contacts() {
		all.Go(func() {
			var theirs rosterMessage
			if s.client.PostByName(ctx, id, address, pathMembers, rosterMessage{}, &theirs) == nil && (theirs.Membership.Version > 0 || theirs.Lineage.Born != 0) {
				mu.Lock()
				defer mu.Unlock()
				h, _ := theirs.Membership.Host(id)
				answers = append(answers, rosterAnswer{h.Identity, theirs})
			}
		})
	}
	all.Wait()
	return answers
}
