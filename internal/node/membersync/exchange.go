package membersync

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/setaside"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// This file compares member lists and lineages with other agents. Raft cannot do that,
// because each side may reject the other.

// Message is the request and the response of transport.PathMembers.
type Message struct {
	Membership cluster.Membership `json:"membership"`
	Lineage    change.Lineage     `json:"lineage,omitzero"`
	Recovering bool               `json:"recovering,omitempty"` // the list is withheld
}

// answer is a response and its sender.
type answer struct {
	from cluster.Identity
	Message
}

// Side returns the sender of m as change.Meet needs it.
func (m Message) Side(from cluster.Identity) change.Side {
	return change.Side{Identity: from, Lineage: m.Lineage, Members: m.Membership}
}

func (s *Syncer) ownRoster() Message {
	return Message{Membership: s.proc.Roster.Current(), Lineage: s.proc.Lineage.Get()}
}

// ExchangeWithSilent compares lists with the peers that send no heartbeats, and with the hosts
// that a recovery removed.
func (s *Syncer) ExchangeWithSilent(ctx context.Context) {
	ours := s.ownRoster()
	silent := slices.DeleteFunc(slices.Clone(ours.Membership.Hosts), func(h cluster.Host) bool {
		return h.Name == s.proc.Self || time.Since(s.obs.LastHeartbeat(h.Name).At) <= Interval
	})
	for _, h := range append(silent, change.FormerContacts(ours.Membership, time.Now())...) {
		s.proc.Work.Go(func() {
			q, theirs := ours, Message{}
			q.Membership = change.ListFor(ours.Membership, h.Identity)
			var err error
			if ours.Membership.Version == 0 { // node.yaml has no member IDs
				ctx, cancel := context.WithTimeout(ctx, 2*Interval)
				defer cancel()
				err = s.client.Post(ctx, h.Name, transport.PathMembers, q, &theirs)
			} else {
				err = s.client.PostOnce(ctx, h, 2*Interval, transport.PathMembers, q, &theirs)
			}
			if err == nil {
				s.meet(h.Identity, theirs)
			}
		})
	}
}

// ServeMembers answers transport.PathMembers.
func (s *Syncer) ServeMembers(_ context.Context, from cluster.Identity, theirs Message) Message {
	if s.proc.Recovering() {
		return Message{Recovering: true}
	}
	if change.Heeds(s.ownRoster().Side(s.proc.OwnHost().Identity), theirs.Side(from)) {
		s.meet(from, theirs)
	}
	ours := s.ownRoster()
	ours.Membership = change.ListFor(ours.Membership, from)
	return ours
}

// meet compares the history of another agent with ours, and carries out what change.Meet decides.
func (s *Syncer) meet(from cluster.Identity, theirs Message) {
	s.meeting.Lock()
	defer s.meeting.Unlock()
	self, inspected := s.founder()
	if !inspected || theirs.Recovering || s.proc.Recovering() {
		return
	}
	last := s.store.Logged()
	m := change.Meeting{Ours: s.ownRoster().Side(s.proc.OwnHost().Identity), Theirs: theirs.Side(from), Logged: last.Membership,
		HasVoter: self.Voter != 0, SoleVoter: s.store.VotesAlone(s.proc.Ctx, last)}
	switch change.Meet(m) {
	case change.Adopt:
		_ = s.adopt(theirs.Membership) // Run retries and logs a failed write
	case change.Yield:
		s.proc.Cancel(&setaside.Yield{Peer: from.Name, Membership: theirs.Membership, Lineage: m.Theirs.Lineage})
	case change.Withdraw:
		s.proc.Log.Error("another cluster has this name and CA, and takes precedence", "met", from.Name)
		theirs.Membership.Version = max(theirs.Membership.Version, 1) // so that it is stored
		if err := s.proc.Roster.Replace(theirs.Membership); err != nil {
			s.proc.Log.Error("cannot save the member list", "error", err)
		}
		s.proc.Cancel(process.ErrRemoved)
	}
}

// BetweenMeetings runs f while no decision about another agent's history is being made or carried out.
func (s *Syncer) BetweenMeetings(f func()) {
	s.meeting.Lock()
	defer s.meeting.Unlock()
	f()
}

// MeetContacts compares histories with the platform's contacts, before a bootstrap. It refuses
// if one of them belongs to a cluster that was bootstrapped without this node.
func (s *Syncer) MeetContacts(ctx context.Context) error {
	for _, theirs := range s.askContacts(ctx) {
		if change.BootstrappedWithout(s.proc.OwnHost().Identity, theirs.Side(theirs.from)) {
			return process.Refusal(change.NotMember(s.proc.Self))
		}
		s.meet(theirs.from, theirs.Message)
	}
	return nil
}

// newestRoster asks all peers for their member list.
func (s *Syncer) newestRoster(ctx context.Context) (newest cluster.Membership, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*transport.DialTimeout)
	defer cancel()
	peers := s.client.Peers()
	answers, errs := make([]Message, len(peers)), make([]error, len(peers))
	var all sync.WaitGroup
	for i, id := range peers {
		all.Go(func() { errs[i] = s.client.Post(ctx, id, transport.PathMembers, Message{}, &answers[i]) })
	}
	further := s.askContacts(ctx)
	all.Wait()
	for _, x := range further {
		answers, errs = append(answers, x.Message), append(errs, nil)
	}
	first := slices.Index(errs, nil)
	if first < 0 {
		return newest, fmt.Errorf("no member in node.yaml answers: %w", errors.Join(append(errs, store.ErrNoPeer)...))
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
func (s *Syncer) askContacts(ctx context.Context) (answers []answer) {
	ctx, cancel := context.WithTimeout(ctx, 2*transport.DialTimeout)
	defer cancel()
	var all sync.WaitGroup
	var mu sync.Mutex
	for id, address := range s.proc.Platform().Contacts() {
		all.Go(func() {
			var theirs Message
			err := s.client.PostByName(ctx, id, address, transport.PathMembers, Message{}, &theirs)
			inCluster := theirs.Membership.Version > 0 || theirs.Lineage.Born != 0
			if err == nil && inCluster {
				mu.Lock()
				defer mu.Unlock()
				h, _ := theirs.Membership.Host(id)
				answers = append(answers, answer{h.Identity, theirs})
			}
		})
	}
	all.Wait()
	return answers
}
