package node

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
)

var errNobody = errors.New("no other member is reachable")

// readAtPeer reads linearizably through the first peer that can.
func (s *stateStore) readAtPeer(ctx context.Context) (quorum.Value, error) {
	err := errNobody
	for _, id := range s.client.Peers() {
		each, cancel := context.WithTimeout(ctx, peerRead)
		var v quorum.Value
		e := s.client.Post(each, id, pathRead, struct{}{}, &v)
		cancel()
		if e == nil {
			return v, nil
		}
		err = e
	}
	return quorum.Value{}, err
}

// peerRead leaves time for the next peer, should the first be gone.
const peerRead = 400 * time.Millisecond

// proposeAtPeer asks one peer only: a second might do what the first already did.
func (s *stateStore) proposeAtPeer(ctx context.Context, p quorum.Proposal) quorum.Result {
	for _, id := range s.client.Peers() {
		var v quorum.Value
		each, cancel := context.WithTimeout(ctx, peerRead)
		err := s.client.Post(each, id, pathRead, struct{}{}, &v)
		cancel()
		if err != nil {
			continue
		}
		var r answeredProposal
		if err := s.client.Post(ctx, id, pathPropose, p, &r); err != nil {
			return quorum.Result{Err: err}
		}
		return quorum.Result{Outcome: r.Outcome, Value: r.Value}
	}
	return quorum.Result{Err: errNobody}
}

type answeredProposal struct {
	Outcome quorum.Outcome `json:"Outcome"`
	Value   quorum.Value   `json:"Value"`
}

// serveRead answers pathRead.
func (s *stateStore) serveRead(ctx context.Context, _ cluster.Identity, _ struct{}) (quorum.Value, error) {
	n := s.now()
	if n == nil {
		return quorum.Value{}, errNoVoter
	}
	ctx, cancel := context.WithTimeout(ctx, s.within)
	defer cancel()
	return n.Read(ctx)
}

// servePropose answers pathPropose.
func (s *stateStore) servePropose(ctx context.Context, _ cluster.Identity, p quorum.Proposal) (answeredProposal, error) {
	n := s.now()
	if n == nil {
		return answeredProposal{}, errNoVoter
	}
	ctx, cancel := context.WithTimeout(ctx, s.within)
	defer cancel()
	res := n.Propose(ctx, p)
	return answeredProposal{res.Outcome, res.Value}, nil
}

var errNoVoter = errors.New("this node has not started Raft yet")
