package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
)

// RecordFormat keeps CommonFormat current while this node is the Raft leader.
func (s *stateStore) RecordFormat(ctx context.Context, obs *observations) {
	for pulse.Sleep(ctx, time.Second) {
		v := obs.Latest()
		if !v.Leads || !v.Open {
			continue
		}
		if f, _ := commonFormat(v.ClusterState, s.PeerFormats()); f != v.ClusterState.CommonFormat {
			_, err := s.Update(ctx, func(*cluster.ClusterState) error { return nil })
			s.proc.Log.Info("recording the state format that all members support", "format", f, "err", err)
		}
	}
}

// updateWithin bounds the retries of update.
const updateWithin = 10 * time.Second

// errRetryUpdate marks a failure of one attempt that the next may not meet.
var errRetryUpdate = errors.New("cannot update the cluster state")

// Update applies change to the current cluster state by compare-and-swap and
// returns the result. change gets a private copy, may run several times and must be
// idempotent. It must leave the epoch, the primary, the timelines, S and K to the core.
//
// The error wraps ErrRefused if the result needs a format that some member lacks.
// An error from change is returned as it is. After any other, the outcome is unknown.
func (s *stateStore) Update(ctx context.Context, change func(*cluster.ClusterState) error) (cluster.ClusterState, error) {
	return s.UpdateAnytime(ctx, func(r *cluster.ClusterState) error {
		if r.Electing() {
			return fmt.Errorf("%w: an election is in progress", errRetryUpdate)
		}
		return change(r)
	})
}

// UpdateAnytime is update for fields that no election reads. It does not wait for the end of one,
// which may depend on this very change.
func (s *stateStore) UpdateAnytime(ctx context.Context, change func(*cluster.ClusterState) error) (cluster.ClusterState, error) {
	ctx, cancel := context.WithTimeout(ctx, updateWithin)
	defer cancel()
	for {
		r, err := s.TryUpdate(ctx, change)
		if !errors.Is(err, errRetryUpdate) {
			return r, err
		}
		select {
		case <-ctx.Done():
			return r, fmt.Errorf("%w; check `holdfast status` and run the command again", err)
		case <-time.After(s.proc.Timing.Heartbeat):
		}
	}
}

func (s *stateStore) TryUpdate(ctx context.Context, change func(*cluster.ClusterState) error) (cluster.ClusterState, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*s.Timeout)
	defer cancel()
	v, err := s.ReadValue(ctx)
	if err != nil || v.Version == 0 {
		return cluster.ClusterState{}, fmt.Errorf("%w: no Raft quorum", errRetryUpdate)
	}
	c, _, err := unpack(v)
	if err != nil {
		return c.State, err
	}
	r := c.State
	before, _ := pack(c.Cluster, c.System, r)
	var behind []string
	r.CommonFormat, behind = commonFormat(r, s.PeerFormats())
	if err := change(&r); err != nil {
		return r, err
	}
	if formatOf(r) > r.CommonFormat {
		return r, fmt.Errorf("%w: this needs the current version of holdfast on every member: upgrade and start %s first", ErrRefused, strings.Join(behind, ", "))
	}
	data, err := pack(c.Cluster, c.System, r)
	if err != nil || bytes.Equal(data, before) {
		return r, err
	}
	res := s.Propose(ctx, quorum.Proposal{Epoch: v.Epoch, Version: v.Version, NextEpoch: uint64(r.Epoch), Data: data})
	if res.Outcome != quorum.Applied {
		return r, fmt.Errorf("%w: outcome %s", errRetryUpdate, res.Outcome)
	}
	r.Version = res.Value.Version
	return r, nil
}

// replyOf turns the result of update into the reply to an admin command.
func replyOf(err error) api.Reply {
	if err == nil {
		return api.Reply{OK: true, Text: "done"}
	}
	return api.Reply{Unknown: !errors.Is(err, ErrRefused), Text: strings.TrimPrefix(err.Error(), ErrRefused.Error()+": ")}
}
