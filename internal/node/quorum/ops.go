package quorum

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// retryEvery is how often a leader is looked for.
const retryEvery = 10 * time.Millisecond

// tryTime bounds one attempt at an idempotent request, whose answer may be lost in a partition.
const tryTime = time.Second

// tryTime grows with the voter's timeouts.
func (n *Node) tryTime() time.Duration { return max(tryTime, n.timers.Election) }

// future is what all of raft's futures have.
type future interface{ Error() error }

// await waits for f, but not longer than ctx. Raft resolves each of its futures
// at the latest when it steps down or stops.
func await(ctx context.Context, f future) error {
	done := make(chan error, 1)
	go func() { done <- f.Error() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// serve answers another node's request.
func (n *Node) serve(ctx context.Context, q request) response {
	r := response{Voter: n.id}
	switch q.Kind {
	case askPropose:
		res, begun := n.proposeHere(ctx, q.Proposal)
		r.Outcome, r.Value, r.Again = res.Outcome, res.Value, !begun
		if res.Err != nil {
			r.Error = res.Err.Error()
		}
	case askRead:
		v, err := n.readHere(ctx)
		r.Value = v
		if err != nil {
			r.Error, r.Again = err.Error(), true
		}
	case askTerm:
		r.Term = n.raft.CurrentTerm()
	default:
		r.Error = fmt.Sprintf("unsupported request kind %d: this node runs an older version", q.Kind)
	}
	return r
}

// waitRetry waits before another attempt. It returns false if ctx has ended or the voter is closing.
func (n *Node) waitRetry(ctx context.Context) bool {
	t := time.NewTimer(retryEvery)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
	case <-n.closing.Done():
	}
	return false
}

// Propose implements Store.
func (n *Node) Propose(ctx context.Context, p Proposal) Result {
	for {
		r, begun := n.propose(ctx, p)
		if begun {
			return r
		}
		if !n.waitRetry(ctx) {
			return Result{Err: fmt.Errorf("write the cluster state: %w", cmp.Or(r.Err, ctx.Err()))}
		}
	}
}

func (n *Node) propose(ctx context.Context, p Proposal) (r Result, begun bool) {
	if n.raft.State() == raft.Leader {
		return n.proposeHere(ctx, p)
	}
	at, id := n.raft.LeaderWithID()
	if at == "" || voterID(id) == n.id {
		return Result{Err: errors.New("no Raft leader")}, false
	}
	a, sent, err := n.wire.ask(ctx, n.at(voterID(id), at), request{Kind: askPropose, Proposal: p})
	if err != nil {
		return Result{Err: err}, sent
	}
	r = Result{Outcome: a.Outcome, Value: a.Value}
	if a.Error != "" {
		r.Err = errors.New(a.Error)
	}
	return r, !a.Again
}

// proposeHere is Propose at the leader. begun: the proposal may be in a log.
func (n *Node) proposeHere(ctx context.Context, p Proposal) (r Result, begun bool) {
	b, err := json.Marshal(p)
	if err != nil {
		return Result{Err: fmt.Errorf("encode a proposal: %w", err)}, false
	}
	enqueue := time.Second
	if d, ok := ctx.Deadline(); ok {
		enqueue = max(time.Until(d), time.Millisecond)
	}
	f := n.raft.Apply(b, enqueue)
	if err := await(ctx, f); err != nil {
		begun = !errors.Is(err, raft.ErrNotLeader) && !errors.Is(err, raft.ErrLeadershipTransferInProgress) &&
			!errors.Is(err, raft.ErrEnqueueTimeout)
		return Result{Err: fmt.Errorf("write the cluster state: %w", err)}, begun
	}
	res, ok := f.Response().(Result)
	if !ok {
		return Result{Err: fmt.Errorf("write the cluster state: unexpected response %T", f.Response())}, true
	}
	return res, true
}

// Read implements Store.
func (n *Node) Read(ctx context.Context) (Value, error) {
	for {
		try, cancel := context.WithTimeout(ctx, n.tryTime())
		v, err := n.read(try)
		cancel()
		if err == nil {
			return v, nil
		}
		if !n.waitRetry(ctx) {
			return Value{}, fmt.Errorf("read the cluster state: %w", err)
		}
	}
}

func (n *Node) read(ctx context.Context) (Value, error) {
	if n.raft.State() == raft.Leader {
		return n.readHere(ctx)
	}
	ctx, cancel := n.votes.whileLed(ctx)
	defer cancel()
	at, id := n.raft.LeaderWithID()
	if at == "" || voterID(id) == n.id {
		return Value{}, errors.New("no Raft leader")
	}
	a, _, err := n.wire.ask(ctx, n.at(voterID(id), at), request{Kind: askRead})
	if err != nil {
		return Value{}, err
	}
	if a.Error != "" {
		return Value{}, errors.New(a.Error)
	}
	return a.Value, nil
}

// readHere is Read at the leader, without a log entry. The order matters: take a commit index of this term,
// confirm the leadership, then wait until that index is applied.
func (n *Node) readHere(ctx context.Context) (Value, error) {
	term := n.raft.CurrentTerm()
	if n.raft.State() != raft.Leader {
		return Value{}, ErrNotLeader
	}
	commit := n.raft.CommitIndex()
	var last raft.Log
	if err := n.log.GetLog(commit, &last); err != nil {
		return Value{}, fmt.Errorf("read entry %d of the log: %w", commit, err)
	}
	if last.Term != term { // former leaders may have committed more than is known here
		return Value{}, errors.New("the leader is new and has committed nothing yet")
	}
	if err := n.confirmTerm(ctx, term); err != nil {
		return Value{}, err
	}
	index, err := n.lastWrite(commit)
	if err != nil {
		return Value{}, err
	}
	return n.fsm.at(ctx, index)
}

// lateAnswer is how long a request stays open after a majority has answered.
const lateAnswer = 50 * time.Millisecond

// confirmTerm checks that a majority knows no newer term, so that no other node led when the read began.
// Raft's VerifyLeader is weaker: it accepts replies that were sent before the call, and a leader that was
// frozen finds such replies when it resumes.
func (n *Node) confirmTerm(ctx context.Context, term uint64) error {
	voters, err := n.Voters(ctx)
	if err != nil {
		return err
	}
	// Cancelling at the majority would close the slower peer's connection every time.
	asking, cancel := context.WithTimeout(context.WithoutCancel(ctx), n.tryTime())
	late := time.AfterFunc(n.tryTime(), cancel)
	answers := make(chan error, len(voters))
	var left atomic.Int32
	left.Store(int32(len(voters)))
	defer func() {
		if left.Load() > 0 {
			late.Reset(lateAnswer)
		}
	}()
	for _, v := range voters {
		go func() {
			defer func() {
				if left.Add(-1) == 0 {
					late.Stop() // one thing less to wake up for
					cancel()
				}
			}()
			r := response{Voter: n.id, Term: n.raft.CurrentTerm()}
			if v.ID != n.id {
				var err error
				if r, _, err = n.wire.ask(asking, v.Address, request{Kind: askTerm}); err != nil {
					answers <- err
					return
				}
			}
			switch {
			case r.Voter != v.ID:
				answers <- fmt.Errorf("found voter %d at %s, expected %d", r.Voter, v.Address, v.ID)
			case r.Term > term:
				answers <- fmt.Errorf("voter %d is in term %d, this leader in %d", v.ID, r.Term, term)
			default:
				answers <- nil
			}
		}()
	}
	good := 0
	var why error
	for range voters {
		select {
		case err := <-answers:
			if err != nil {
				why = errors.Join(why, err)
			} else {
				good++
				if 2*good > len(voters) {
					return nil
				}
			}
		case <-ctx.Done():
			return errors.Join(why, context.Cause(ctx))
		}
	}
	return fmt.Errorf("verify Raft leadership: %w", why)
}

// lastWrite returns the index of the newest command at or before commit. Other entries do not reach the
// state machine.
func (n *Node) lastWrite(commit uint64) (uint64, error) {
	_, have := n.fsm.now()
	for i := commit; i > have; i-- {
		var l raft.Log
		if err := n.log.GetLog(i, &l); err != nil {
			if errors.Is(err, raft.ErrLogNotFound) {
				return have, nil // compacted: then a snapshot contains it, and so does the copy
			}
			return 0, fmt.Errorf("read entry %d of the log: %w", i, err)
		}
		if l.Type == raft.LogCommand {
			return i, nil
		}
	}
	return have, nil
}

// Voters implements Membership.
func (n *Node) Voters(ctx context.Context) ([]Voter, error) {
	f := n.raft.GetConfiguration() // already complete, so it needs no await
	if err := cmp.Or(ctx.Err(), f.Error()); err != nil {
		return nil, fmt.Errorf("list the voters: %w", err)
	}
	var all []Voter
	for _, s := range f.Configuration().Servers {
		if s.Suffrage == raft.Voter {
			all = append(all, Voter{ID: voterID(s.ID), Address: n.at(voterID(s.ID), s.Address)})
		}
	}
	slices.SortFunc(all, func(a, b Voter) int { return cmp.Compare(a.ID, b.ID) })
	return all, nil
}

// AddVoter implements Membership.
func (n *Node) AddVoter(ctx context.Context, v Voter) error {
	return n.lead(ctx, fmt.Sprintf("add voter %d", v.ID), n.raft.AddVoter(serverID(v.ID), raft.ServerAddress(v.Address), 0, 0))
}

// RemoveVoter implements Membership.
func (n *Node) RemoveVoter(ctx context.Context, id uint64) error {
	return n.lead(ctx, fmt.Sprintf("remove voter %d", id), n.raft.RemoveServer(serverID(id), 0, 0))
}

// Transfer implements Membership.
func (n *Node) Transfer(ctx context.Context, to uint64) error {
	if to == 0 {
		return n.lead(ctx, "transfer leadership", n.raft.LeadershipTransfer())
	}
	voters, err := n.Voters(ctx)
	if err != nil {
		return err
	}
	for _, v := range voters {
		if v.ID == to {
			return n.lead(ctx, fmt.Sprintf("transfer leadership to voter %d", to),
				n.raft.LeadershipTransferToServer(serverID(to), raft.ServerAddress(v.Address)))
		}
	}
	return fmt.Errorf("transfer leadership to %d: not a voter", to)
}

func (n *Node) lead(ctx context.Context, what string, f future) error {
	err := await(ctx, f)
	if errors.Is(err, raft.ErrNotLeader) {
		err = ErrNotLeader
	}
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}
