package quorum

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// pooled is how many idle connections raft keeps for a peer.
const pooled = 3

// voting is raft's transport with two fixes that each save an election round. It repeats a vote request on
// a pooled connection that died with the peer's restart. It also makes followers that time out together
// take turns; otherwise each grants the other's pre-vote, both vote for themselves, and nobody wins.
type voting struct {
	*raft.NetworkTransport
	node    atomic.Pointer[Node]
	stagger time.Duration
	asked   atomic.Int64 // when a peer last asked for a pre-vote, in nanoseconds since 1970

	mu    sync.Mutex
	led   context.Context // ends with the leader that is known
	moved context.CancelFunc
}

func newVoting(net *raft.NetworkTransport, flush time.Duration) *voting {
	v := &voting{NetworkTransport: net, stagger: stagger(flush)}
	v.led, v.moved = context.WithCancel(context.Background())
	return v
}

// askSlack is how much longer than it should need a voter is given to look for its leader.
const askSlack = 30 * time.Millisecond

var errNoCandidate = errors.New("no longer a Raft candidate")

// stagger is how long a candidate of the first rank needs from its pre-vote to
// its vote: two round trips, and its term and vote on disk.
func stagger(flush time.Duration) time.Duration { return 15*time.Millisecond + 4*flush }

// observe notes when a peer asks for a pre-vote, and when the leader changes; it is a filter
// that lets nothing through.
func (v *voting) observe(o *raft.Observation) bool {
	switch o.Data.(type) {
	case raft.RequestPreVoteRequest:
		v.asked.Store(time.Now().UnixNano())
	case raft.LeaderObservation:
		v.mu.Lock()
		defer v.mu.Unlock()
		v.moved()
		v.led, v.moved = context.WithCancel(context.Background())
	}
	return false
}

// whileLed returns a context that also ends when the leader changes, so that an idempotent request does not
// wait for a leader that has lost power.
func (v *voting) whileLed(ctx context.Context) (context.Context, context.CancelFunc) {
	v.mu.Lock()
	led := v.led
	v.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(led, cancel)
	return ctx, func() { stop(); cancel() }
}

// turn waits while a voter of lower rank may be about to win. One that asked
// longer ago was refused, and waits for our question.
func (v *voting) turn() error {
	n := v.node.Load()
	if n == nil {
		return nil
	}
	since := time.Since(time.Unix(0, v.asked.Load()))
	rank := n.rank()
	if rank == 0 || since > v.stagger && since < n.timers.Heartbeat/2 {
		return nil
	}
	return v.await(time.Duration(rank) * v.stagger)
}

// yield waits, with a pre-vote in hand, while a voter of lower rank may have got
// ours: both would vote for themselves.
func (v *voting) yield() error {
	n := v.node.Load()
	if n == nil || time.Since(time.Unix(0, v.asked.Load())) > v.stagger || n.rank() == 0 {
		return nil
	}
	return v.await(v.stagger)
}

// await waits, and fails if this voter is no candidate after that.
func (v *voting) await(d time.Duration) error {
	n := v.node.Load()
	if !n.pause(d) {
		return raft.ErrRaftShutdown
	}
	if n.raft.State() != raft.Candidate {
		return errNoCandidate
	}
	return nil
}

// AppendEntries implements raft.Transport. It repeats entries that went to a connection that died
// with the peer's restart: raft would send them again only after CommitTimeout.
func (v *voting) AppendEntries(id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse) error {
	send := func() error { return v.NetworkTransport.AppendEntries(id, to, q, r) }
	if len(q.Entries) == 0 {
		return send()
	}
	return again(send)
}

// RequestVote implements raft.Transport.
func (v *voting) RequestVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestVoteRequest, r *raft.RequestVoteResponse) error {
	return again(func() error { return v.NetworkTransport.RequestVote(id, to, q, r) })
}

// RequestPreVote implements raft.WithPreVote. A peer that still believes in the
// leader is asked again when its own turn must have come: it may not be able to
// win, for its log is behind, and raft would wait for an election timeout.
func (v *voting) RequestPreVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestPreVoteRequest, r *raft.RequestPreVoteResponse) error {
	if err := v.turn(); err != nil {
		return err
	}
	for began := time.Now(); ; {
		*r = raft.RequestPreVoteResponse{}
		err := again(func() error { return v.NetworkTransport.RequestPreVote(id, to, q, r) })
		if err == nil && r.Granted {
			return v.yield()
		}
		// One that refuses for its longer log answers with our term.
		if err != nil || r.Term >= q.Term || !v.mayAsk(began) {
			return err
		}
	}
}

// mayAsk waits a moment, and says whether a candidate that began to ask then is
// to ask once more. A peer hears the leader up to a fifth of the heartbeat
// timeout later than we do.
func (v *voting) mayAsk(began time.Time) bool {
	n := v.node.Load()
	if n == nil || n.timers.NoPoke {
		return false
	}
	voters, err := n.Voters(n.closing)
	if err != nil || time.Since(began) > n.timers.Heartbeat/5+time.Duration(len(voters))*askSlack {
		return false
	}
	return n.pause(pokeEvery) && n.raft.State() == raft.Candidate
}

// again repeats f while it fails at once: a timeout is not repeated.
func again(f func() error) (err error) {
	began := time.Now()
	for range pooled + 1 {
		if err = f(); err == nil || time.Since(began) > 50*time.Millisecond {
			return err
		}
	}
	return err
}
