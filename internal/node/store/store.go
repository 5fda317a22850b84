// Package store reads and writes the cluster state in Raft.
package store

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/lineage"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Store reads and writes the cluster state: through the local Raft voter, or through a
// peer's while there is none.
type Store struct {
	// OpenVoter starts the local voter. founders is set only for a new Raft log.
	OpenVoter func(voter uint64, fresh bool, founders []quorum.Voter) (*quorum.Node, error)
	// CheckSystem is called with the cluster's system identifier after the first read.
	CheckSystem func(system string)
	// PeerFormats returns the formats that the connected agents have announced.
	PeerFormats func() map[cluster.NodeID]int
	// Timeout bounds a read or a write.
	Timeout time.Duration

	proc     *process.Process
	client   *transport.Client
	patience atomic.Int64 // see ExtraTime

	running  context.Context
	end      context.CancelFunc
	requests sync.WaitGroup
	lastRead atomic.Pointer[decoded]

	mu         sync.Mutex
	voter      *quorum.Node
	voterID    uint64
	wanted     cluster.StartVoter // the first request for the newest ID
	opening    bool
	openedWith time.Duration // the voter's ExtraTime
	system     string
	onDisk     cluster.ClusterState // the end of the Raft log at startup
	lastPeer   cluster.NodeID       // answered the last read
}

// New returns a Store without a voter. The caller sets OpenVoter and CheckSystem. timeout bounds a read or a write.
func New(p *process.Process, client *transport.Client, formats func() map[cluster.NodeID]int, timeout time.Duration) *Store {
	s := &Store{proc: p, client: client, PeerFormats: formats, Timeout: timeout}
	s.running, s.end = context.WithCancel(context.Background())
	return s
}

// refuseName ends an agent whose node.yaml has another cluster name than the cluster state.
func (s *Store) refuseName(name string) {
	s.proc.Cancel(fmt.Errorf("%w: this cluster is named %q, but the configuration says %q: correct `cluster:` in node.yaml", process.ErrRefused, name, s.proc.Config.Cluster))
}

// Voter returns the local voter, or nil.
func (s *Store) Voter() *quorum.Node {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.voter
}

// UseVoter makes n the local voter, and starts reporting its changes to the core.
func (s *Store) UseVoter(n *quorum.Node, id uint64) {
	s.mu.Lock()
	s.voter, s.voterID = n, id
	s.mu.Unlock()
	s.requests.Go(func() { s.watch(n) })
}

// watch reports the voter's leadership and progress to the core until the voter closes.
func (s *Store) watch(n *quorum.Node) {
	tick := time.NewTimer(0)
	defer tick.Stop()
	var last quorum.Status
	for {
		select {
		case l := <-n.Leadership():
			s.proc.Tell(cluster.Leadership{Leads: l})
			if l {
				s.reportVoters(n)
			}
		case <-n.Changed():
			last = s.reportApplied(n, last)
		case <-tick.C:
			tick.Reset(pulse.Next(time.Now(), s.proc.Timing.Retry))
			last = s.reportApplied(n, last)
			if last.Leads {
				s.reportVoters(n)
			}
		case <-n.Closing():
			s.proc.Tell(cluster.Leadership{})
			return
		case <-s.running.Done():
			return
		}
	}
}

func (s *Store) reportApplied(n *quorum.Node, last quorum.Status) quorum.Status {
	now := n.Status()
	if now.Value.Version != last.Value.Version || now.Last != last.Last {
		s.proc.Tell(cluster.Applied{Version: now.Value.Version, Epoch: cluster.Epoch(now.Value.Epoch), Index: now.Last})
	}
	return now
}

func (s *Store) reportVoters(n *quorum.Node) {
	ctx, cancel := context.WithTimeout(s.running, s.Timeout)
	defer cancel()
	vs, err := n.Voters(ctx)
	if err != nil {
		return
	}
	var ids []uint64
	for _, v := range vs {
		ids = append(ids, v.ID)
	}
	s.proc.Tell(cluster.Voters{IDs: ids})
}

// ReadValue reads linearizably, through the local voter or else through a peer.
func (s *Store) ReadValue(ctx context.Context) (quorum.Value, error) {
	if n := s.Voter(); n != nil {
		return n.Read(ctx)
	}
	return s.readAtPeer(ctx)
}

// StartRead carries out cluster.ReadState in the background, and gives cluster.ReadDone to the core.
func (s *Store) StartRead(e cluster.ReadState) {
	s.requests.Go(func() {
		ctx, cancel := context.WithTimeout(s.running, s.Timeout+s.ExtraTime())
		defer cancel()
		state, ok := s.readForCore(ctx)
		s.proc.Tell(cluster.ReadDone{ID: e.ID, OK: ok, ClusterState: state})
	})
}

// readForCore returns the cluster state, if it has been written and can be read.
func (s *Store) readForCore(ctx context.Context) (_ cluster.ClusterState, ok bool) {
	v, err := s.ReadValue(ctx)
	if err != nil {
		return cluster.ClusterState{}, false
	}
	c, written, err := s.decodeCached(v)
	if err != nil {
		s.proc.Log.Error("cannot read cluster state", "error", err)
	}
	if err != nil || !written {
		return cluster.ClusterState{}, false
	}
	if c.Cluster != s.proc.Config.Cluster {
		s.refuseName(c.Cluster)
		return cluster.ClusterState{}, false
	}
	s.mu.Lock()
	first := s.system == ""
	s.system = c.System
	s.mu.Unlock()
	if first {
		s.firstRead(c)
	}
	return c.State, true
}

// decoded is a value and its content.
type decoded struct {
	value   quorum.Value
	content Record
}

// decodeCached is Decode for the core's reads, which nearly always return what the last one did.
// The core never changes a cluster state in place.
func (s *Store) decodeCached(v quorum.Value) (c Record, ok bool, err error) {
	if last := s.lastRead.Load(); last != nil && last.value.Version == v.Version && last.value.Epoch == v.Epoch && bytes.Equal(last.value.Data, v.Data) {
		return last.content, true, nil
	}
	if c, ok, err = Decode(v); ok {
		s.lastRead.Store(&decoded{v, c})
	}
	return c, ok, err
}

func (s *Store) firstRead(c Record) {
	if c.State.Release == s.proc.Release.Release { // otherwise the agent restarts first
		s.CheckSystem(cmp.Or(c.State.Release.System, c.System))
	}
	if s.proc.Ctx.Err() == nil {
		s.proc.Lineage.Set(change.LineageOf(c.State, c.System))
		go s.rememberCluster() // the disk may hang
	}
}

// IsForeign reports whether v belongs to another lineage than this node's, or to a fork of it.
func (s *Store) IsForeign(v quorum.Value) bool {
	c, _, _ := Decode(v)
	return s.proc.Lineage.Get().Differs(change.LineageOf(c.State, c.System)) || s.proc.Roster.Current().CompareJoins(c.State.Membership) != 0
}

// LoadLogged reads the end of the Raft log before the voter starts.
func (s *Store) LoadLogged() (cluster.ClusterState, error) {
	v, err := quorum.LastValue(s.proc.VoterDir())
	c, written, _ := Decode(v) // a read reports an unknown format
	if written {
		s.proc.Lineage.Set(change.LineageOf(c.State, c.System))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.onDisk = c.State
	return c.State, err
}

// Logged returns the end of the local Raft log, which may be uncommitted or outdated.
func (s *Store) Logged() cluster.ClusterState {
	if n := s.Voter(); n != nil {
		v, _ := n.LastValue()
		if c, written, _ := Decode(v); written {
			return c.State
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.onDisk
}

// Votes reports whether the local voter runs and is part of Raft. Having the log does not prove
// that: a new voter also receives what the leader sends to the former voter at its address.
func (s *Store) Votes() bool {
	n := s.Voter()
	if n == nil {
		return false
	}
	voters, err := n.Voters(s.running)
	return err == nil && slices.ContainsFunc(voters, func(v quorum.Voter) bool { return v.ID == s.VoterID() })
}

// VoterID returns the ID of the running voter, or 0.
func (s *Store) VoterID() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.voterID
}

// VotesAlone reports whether the local Raft log has no other voter. last is its end.
func (s *Store) VotesAlone(ctx context.Context, last cluster.ClusterState) bool {
	if n := s.Voter(); n != nil {
		voters, err := n.Voters(ctx)
		return err == nil && len(voters) == 1 && voters[0].ID == s.VoterID()
	}
	return len(last.Nodes) == 1 && last.Membership.Version == 0
}

// SystemID returns the cluster's system identifier. It is empty before the first read.
func (s *Store) SystemID() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.system
}

// StartProposal carries out cluster.Propose in the background, and gives cluster.ProposeDone to the core.
func (s *Store) StartProposal(e cluster.Propose) {
	s.requests.Go(func() {
		done := cluster.ProposeDone{ID: e.ID}
		defer func() { s.proc.Tell(done) }()
		data, err := Encode(s.proc.Config.Cluster, s.SystemID(), e.Proposal.Next)
		if err != nil {
			s.proc.Log.Error("cannot encode cluster state update", "error", err)
			return
		}
		ctx, cancel := context.WithTimeout(s.running, s.Timeout+s.ExtraTime())
		defer cancel()
		p := quorum.Proposal{Epoch: uint64(e.Proposal.ExpectEpoch), Version: e.Proposal.Expect, NextEpoch: uint64(e.Proposal.Next.Epoch), Data: data}
		res := s.Propose(ctx, p)
		c, ok, err := Decode(res.Value)
		switch {
		case res.Outcome == quorum.Unknown || err != nil || !ok:
			s.proc.Log.Info("outcome of cluster state update is unknown", "why", e.Why, "error", errors.Join(res.Err, err))
		case res.Outcome == quorum.Applied:
			done.Outcome, done.ClusterState = cluster.Committed, c.State
		default:
			done.Outcome, done.ClusterState = cluster.Conflict, c.State
		}
	})
}

// Propose writes by compare-and-swap, through the local voter or else through a peer.
func (s *Store) Propose(ctx context.Context, p quorum.Proposal) quorum.Result {
	if n := s.Voter(); n != nil {
		return n.Propose(ctx, p)
	}
	return s.proposeAtPeer(ctx, p)
}

// TransferLeadership starts handing the Raft leadership to the voter to, or to any voter if that is 0.
func (s *Store) TransferLeadership(to uint64) {
	n := s.Voter()
	if n == nil {
		return
	}
	s.requests.Go(func() {
		ctx, cancel := context.WithTimeout(s.running, 2*s.Timeout)
		defer cancel()
		if err := n.Transfer(ctx, to); err != nil {
			s.proc.Log.Info("cannot transfer Raft leadership", "to", to, "error", err)
		}
	})
}

// ExtraTime returns what the core has added to Raft's timeouts for overloaded hosts.
func (s *Store) ExtraTime() time.Duration { return time.Duration(s.patience.Load()) }

// StartVoter starts the local voter and retries until that works.
func (s *Store) StartVoter(e cluster.StartVoter) {
	var patience time.Duration
	if e.Patient {
		patience = s.proc.Timing.RaftPatience()
	}
	s.patience.Store(int64(patience))
	s.mu.Lock()
	defer s.mu.Unlock()
	if e.Voter != s.wanted.Voter {
		s.wanted = e
	}
	s.reopen()
}

// reopen replaces the running voter if it has another ID or other timeouts. The caller holds mu.
func (s *Store) reopen() {
	id := s.wanted.Voter
	fresh := s.wanted.Fresh && id != s.voterID
	upToDate := s.voter != nil && s.voterID == id && s.openedWith == s.ExtraTime()
	if s.opening || upToDate {
		return
	}
	old := s.voter
	s.opening, s.voter, s.openedWith = true, nil, s.ExtraTime()
	s.requests.Go(func() {
		if old != nil {
			_ = old.Close()
		}
		n, err := s.OpenVoter(id, fresh, nil)
		for ; err != nil; n, err = s.OpenVoter(id, fresh, nil) {
			s.proc.Log.Error("cannot start Raft voter", "voter", id, "error", err)
			if !wait.Sleep(s.running, time.Second) {
				return
			}
		}
		s.UseVoter(n, id)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.opening = false
		if s.running.Err() == nil {
			s.reopen() // the ID or the timeouts may have changed meanwhile
		}
	})
}

// ReplaceVoter starts a change of the Raft membership. The core sees the result in cluster.Voters.
func (s *Store) ReplaceVoter(e cluster.ReplaceVoter) {
	n := s.Voter()
	if n == nil {
		return
	}
	s.requests.Go(func() {
		ctx, cancel := context.WithTimeout(s.running, 2*s.Timeout)
		defer cancel()
		var err error
		if e.Old != 0 {
			err = n.RemoveVoter(ctx, e.Old)
		}
		if err == nil && e.New != 0 {
			err = n.AddVoter(ctx, quorum.Voter{ID: e.New, Address: s.proc.AddressOf(e.Node)})
		}
		s.proc.Log.Info("changing Raft membership", "remove", e.Old, "add", e.New, "of", e.Node, "error", err)
	})
}

// Close ends all requests, waits for them, and stops the local voter.
func (s *Store) Close() {
	s.end()
	s.requests.Wait()
	if n := s.Voter(); n != nil {
		if err := n.Close(); err != nil {
			s.proc.Log.Warn("cannot close Raft voter", "error", err)
		}
	}
}

// rememberCluster stores what keeps this node from bootstrapping again. Neither file is required.
func (s *Store) rememberCluster() {
	if err := s.proc.Lineage.Save(); err != nil {
		s.proc.Log.Warn("cannot save the cluster's lineage", "error", err)
	}
	if s.proc.MemberID != "" || lineage.EarlierDatabase(s.proc.Config, s.proc.CA) != "" {
		return
	}
	if err := lineage.MarkBootstrapped(s.proc.Config, s.proc.CA); err != nil {
		s.proc.Log.Info("cannot record the bootstrap beside the certificate", "error", err)
	}
}
