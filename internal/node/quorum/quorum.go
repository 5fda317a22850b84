// Package quorum stores the cluster state: one small value that Raft replicates among the agents. It
// changes by compare-and-swap, and reads are linearizable. To this package it is opaque bytes with an epoch
// and a version.
package quorum

import (
	"context"
	"errors"
)

// Value is the replicated value. The zero Value has never been written.
type Value struct {
	Epoch   uint64 `json:"Epoch"`   // only grows
	Version uint64 `json:"Version"` // grows by one with every write
	Data    []byte `json:"Data"`
}

// Proposal is a write that is conditional on the epoch and version that it was
// made from.
type Proposal struct {
	Epoch     uint64 `json:"Epoch"` // expected, as is Version
	Version   uint64 `json:"Version"`
	NextEpoch uint64 `json:"NextEpoch"` // not below Epoch
	Data      []byte `json:"Data"`
}

// Apply is the compare-and-swap: the value after p, and whether p was applied. It
// runs at every voter on every committed entry, in the order of the log.
func (v Value) Apply(p Proposal) (Value, bool) {
	if p.Epoch != v.Epoch || p.Version != v.Version || p.NextEpoch < v.Epoch {
		return v, false
	}
	return Value{Epoch: p.NextEpoch, Version: v.Version + 1, Data: p.Data}, true
}

// Outcome of a proposal.
type Outcome uint8

const (
	// Unknown means that the write may be applied now, later or never.
	Unknown Outcome = iota
	// Applied means that the write is on a majority of disks.
	Applied
	// Conflict means that the write will never be applied.
	Conflict
)

func (o Outcome) String() string {
	switch o {
	case Applied:
		return "applied"
	case Conflict:
		return "conflict"
	}
	return "unknown"
}

// Result is the outcome of a proposal. Value is the new value (Applied) or the conflicting one (Conflict).
// Err explains an Unknown outcome.
type Result struct {
	Outcome Outcome
	Value   Value
	Err     error
}

// Voter is a member of the quorum. Its ID is drawn when its files are made and
// never used again once they are lost.
type Voter struct {
	ID      uint64
	Address string // host:port
}

// Status is the local view. It may be stale, so it may trigger a read but never a decision.
type Status struct {
	Value    Value
	Term     uint64
	Last     uint64 // last entry in this voter's log, on disk
	Applied  uint64 // last entry that Value contains
	Leader   uint64 // the voter that is believed to lead; 0: none
	Leads    bool   // this one believes that it does
	Reserved bool   // the disk space is fully reserved
}

// ErrNotLeader is returned for what only the leader can do.
var ErrNotLeader = errors.New("not the Raft leader")

// Store is one node's access to the replicated value. All methods are safe for concurrent use and return
// when their context ends.
type Store interface {
	// Read returns a committed state of some moment after the call began, through
	// the leader, wherever that is. It writes nothing. Without a majority it
	// fails when the context ends.
	Read(ctx context.Context) (Value, error)
	// Propose asks for a write, through the leader, wherever that is. A proposal
	// that certainly did not reach a log is tried again until the context ends;
	// one that may have is not.
	Propose(ctx context.Context, p Proposal) Result
	// Status is the local view.
	Status() Status
	// Changed gets a signal after Status().Value changed; several may be merged.
	Changed() <-chan struct{}
	// Leadership tells whether this node leads, each time that this changes; a
	// reader that is late gets the newest only.
	Leadership() <-chan bool
	Membership
	Close() error
}

// Membership has the operations of the leader; on other nodes they return ErrNotLeader. After any other
// error the outcome is unknown. They are idempotent.
type Membership interface {
	// Transfer hands leadership to the voter to; 0: to whoever is best placed.
	Transfer(ctx context.Context, to uint64) error
	AddVoter(ctx context.Context, v Voter) error
	RemoveVoter(ctx context.Context, id uint64) error
	// Voters returns the set of voters by ID, as this node's log has it.
	Voters(ctx context.Context) ([]Voter, error)
}
