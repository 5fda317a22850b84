package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// The owner of an epoch writes a heartbeat every HeartbeatInterval. It counts as
// down after HeartbeatTimeout.
const (
	HeartbeatInterval = 2 * time.Second
	HeartbeatTimeout  = 6 * time.Second
)

// State is what the owner of an epoch is doing.
type State string

// The states, in order. The application never runs in an epoch that is still Starting.
const (
	Starting State = "starting"
	Running  State = "running"
	Stopping State = "stopping"
	Stopped  State = "stopped"
)

// Alarm is a problem that needs an operator. docs/sqlite.md explains each name.
type Alarm struct {
	Name    string `json:"name"`
	Message string `json:"message"`
}

// The names of the alarms.
const (
	AlarmBucket       = "bucket_unreachable"
	AlarmLag          = "replica_lag"
	AlarmUnrestorable = "not_restorable"
	AlarmNoPrimary    = "no_primary"
	AlarmStandby      = "standby_stalled"
)

// Heartbeat is the primary's report on its epoch.
type Heartbeat struct {
	Version    int       `json:"version"`
	Time       time.Time `json:"time"`
	State      State     `json:"state"`
	TXID       uint64    `json:"txid"`                        // read back from the bucket
	Through    time.Time `json:"replicated_through,omitzero"` // every earlier commit is in the bucket
	Lag        float64   `json:"lag_seconds"`
	Revision   int64     `json:"revision"`              // of the primary's file; older copies have a lower one
	Checkpoint int64     `json:"checkpointed_revision"` // the least revision of that file without its WAL
	Supervised bool      `json:"supervised"`            // the primary can stop its application
	Complete   bool      `json:"complete"`              // stopped with every commit in the bucket
	FenceAfter float64   `json:"fence_after_seconds,omitempty"`
	Alarms     []Alarm   `json:"alarms,omitempty"`
}

// Alive reports whether the owner seems to be running. It compares two hosts' clocks.
func (h Heartbeat) Alive() bool {
	return h.State != Stopped && time.Since(h.Time) < HeartbeatTimeout
}

func heartbeatKey(n uint64) string { return fmt.Sprintf("%sheartbeats/%010d.json", controlDir, n) }

// Heartbeat reads the last heartbeat of e. The claim counts as the first.
func (r *Replica) Heartbeat(ctx context.Context, e *Epoch) (Heartbeat, error) {
	h, err := readRecord[Heartbeat](ctx, r, heartbeatKey(e.Number))
	if errors.Is(err, bucket.ErrNotFound) {
		return Heartbeat{Time: e.Claimed, State: Starting}, nil
	}
	return h, err
}

// WriteHeartbeat stores h with the current time.
func (r *Replica) WriteHeartbeat(ctx context.Context, epoch uint64, h Heartbeat) error {
	ctx, cancel := context.WithTimeout(ctx, HeartbeatTimeout)
	defer cancel()
	h.Version, h.Time = formatVersion, time.Now().UTC()
	return writeRecord(ctx, r, heartbeatKey(epoch), &h)
}
