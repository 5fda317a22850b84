package store

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// ErrNoPeer means that there was no other member to ask.
var ErrNoPeer = errors.New("no other member is reachable")

// PeerTimeout bounds a request to one peer, and leaves time to ask the next.
const PeerTimeout = 400 * time.Millisecond

// ProposeResponse is the response of transport.PathPropose.
type ProposeResponse struct {
	Outcome quorum.Outcome `json:"Outcome"`
	Value   quorum.Value   `json:"Value"`
}

// ServeRead answers transport.PathRead.
func (s *Store) ServeRead(ctx context.Context, _ cluster.Identity, _ struct{}) (quorum.Value, error) {
	n := s.Voter()
	if n == nil {
		return quorum.Value{}, errNoVoter
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	return n.Read(ctx)
}

// ServePropose answers transport.PathPropose.
func (s *Store) ServePropose(ctx context.Context, _ cluster.Identity, p quorum.Proposal) (ProposeResponse, error) {
	n := s.Voter()
	if n == nil {
		return ProposeResponse{}, errNoVoter
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	res := n.Propose(ctx, p)
	return ProposeResponse{res.Outcome, res.Value}, nil
}

var errNoVoter = errors.New("this node has not started Raft yet")

// readAtPeer reads linearizably through a peer.
func (s *Store) readAtPeer(ctx context.Context) (quorum.Value, error) {
	_, v, err := s.findPeer(ctx)
	return v, err
}

// proposeAtPeer asks one peer only: a second might repeat what the first did.
func (s *Store) proposeAtPeer(ctx context.Context, p quorum.Proposal) quorum.Result {
	var r ProposeResponse
	id, _, err := s.findPeer(ctx)
	if err == nil {
		err = s.client.Post(ctx, id, transport.PathPropose, p, &r)
	}
	return quorum.Result{Outcome: r.Outcome, Value: r.Value, Err: err}
}

// findPeer returns the first peer that can read this cluster's state, beginning with the last that could.
func (s *Store) findPeer(ctx context.Context) (cluster.NodeID, quorum.Value, error) {
	peers := s.client.Peers()
	s.mu.Lock()
	first := max(0, slices.Index(peers, s.lastPeer))
	s.mu.Unlock()
	err := ErrNoPeer
	for _, id := range slices.Concat(peers[first:], peers[:first]) {
		s.mu.Lock()
		s.lastPeer = id // so that silent peers cannot use up every attempt
		s.mu.Unlock()
		each, cancel := context.WithTimeout(ctx, PeerTimeout)
		var v quorum.Value
		err = s.client.Post(each, id, transport.PathRead, struct{}{}, &v)
		cancel()
		switch {
		case err == nil && !s.IsForeign(v):
			return id, v, nil
		case err == nil:
			err = fmt.Errorf("%s belongs to another cluster with this name", id)
		case ctx.Err() != nil:
			return "", quorum.Value{}, err
		}
	}
	return "", quorum.Value{}, err
}
