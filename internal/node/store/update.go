package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// RecordFormat keeps CommonFormat current while this node is the Raft leader. On every node, it
// logs peers from before 1.0 once a minute.
func (s *Store) RecordFormat(ctx context.Context, obs *observe.Observations) {
	var logged time.Time
	for pulse.Sleep(ctx, time.Second) {
		if err := s.CheckPeers(); err != nil {
			if time.Since(logged) >= time.Minute {
				s.proc.Log.Error("unsupported mix of versions", "error", err)
				logged = time.Now()
			}
			continue
		}
		v := obs.Latest()
		if !v.Leads || !v.Open {
			continue
		}
		if f, _ := CommonFormat(v.ClusterState, s.PeerFormats()); f != v.ClusterState.CommonFormat {
			_, err := s.Update(ctx, func(*cluster.ClusterState) error { return nil })
			s.proc.Log.Info("recording the state format that all members support", "format", f, "error", err)
		}
	}
}

// UpdateTimeout bounds the retries of Update.
const UpdateTimeout = 10 * time.Second

// errRetryUpdate marks a failed attempt that is worth repeating.
var errRetryUpdate = errors.New("cannot update the cluster state")

// Update applies change to the current cluster state by compare-and-swap and
// returns the result. change gets a private copy, may run several times and must be
// idempotent. It must leave the epoch, the primary, the timelines, S and K to the core.
//
// The error wraps ErrRefused if the result needs a format that some member lacks.
// An error from change is returned as it is. After any other, the outcome is unknown.
func (s *Store) Update(ctx context.Context, change func(*cluster.ClusterState) error) (cluster.ClusterState, error) {
	return s.UpdateAnytime(ctx, func(r *cluster.ClusterState) error {
		if r.Electing() {
			return fmt.Errorf("%w: an election is in progress", errRetryUpdate)
		}
		return change(r)
	})
}

// UpdateAnytime is Update for fields that no election reads. It does not wait for the end of one,
// which may depend on this very change.
func (s *Store) UpdateAnytime(ctx context.Context, change func(*cluster.ClusterState) error) (cluster.ClusterState, error) {
	ctx, cancel := context.WithTimeout(ctx, UpdateTimeout)
	defer cancel()
	for {
		r, err := s.TryUpdate(ctx, change)
		if !errors.Is(err, errRetryUpdate) {
			return r, err
		}
		if !wait.Sleep(ctx, s.proc.Timing.Heartbeat) {
			return r, fmt.Errorf("%w; check `holdfast status` and run the command again", err)
		}
	}
}

// TryUpdate is one attempt of UpdateAnytime.
func (s *Store) TryUpdate(ctx context.Context, change func(*cluster.ClusterState) error) (cluster.ClusterState, error) {
	if err := s.CheckPeers(); err != nil {
		return cluster.ClusterState{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*s.Timeout)
	defer cancel()
	v, err := s.ReadValue(ctx)
	if err != nil || v.Version == 0 {
		return cluster.ClusterState{}, fmt.Errorf("%w: no Raft quorum", errRetryUpdate)
	}
	c, _, err := Decode(v)
	if err != nil {
		return c.State, err
	}
	r := c.State
	before, _ := Encode(c.Cluster, c.System, r)
	var behind []string
	r.CommonFormat, behind = CommonFormat(r, s.PeerFormats())
	if err := change(&r); err != nil {
		return r, err
	}
	if FormatOf(r) > r.CommonFormat {
		return r, fmt.Errorf("%w: this needs the current version of holdfast on every member: upgrade and start %s first", process.ErrRefused, strings.Join(behind, ", "))
	}
	data, err := Encode(c.Cluster, c.System, r)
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

// ReplyOf turns the result of Update into the reply to an admin command.
func ReplyOf(err error) api.Reply {
	if err == nil {
		return api.Reply{OK: true, Text: "done"}
	}
	return api.Reply{Unknown: !errors.Is(err, process.ErrRefused), Text: strings.TrimPrefix(err.Error(), process.ErrRefused.Error()+": ")}
}
