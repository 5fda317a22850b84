package failover

import (
	"context"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// Clock reads a host's monotonic clock.
type Clock func() Instant

// Keeper writes a primary's heartbeats and renews its lease. It is safe for concurrent use.
type Keeper struct {
	Replica *replica.Replica
	Clock   Clock
	Lease   time.Duration // 0 without one
	// Extend is called with each new end of the lease. The application must be dead by then.
	Extend func(until Instant)

	mu       sync.Mutex // one heartbeat at a time, so that an epoch that was left gets none
	epoch    *replica.Epoch
	failures int
}

// Enter moves the heartbeats to e, for good, and looks for claims. The application may start if there is none.
func (k *Keeper) Enter(ctx context.Context, e *replica.Epoch, report func() replica.Heartbeat) (successor *replica.Epoch, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.epoch = e
	return k.beat(ctx, report, true)
}

// Beat writes a heartbeat. With a lease, it then looks for claims, and renews the lease if there is none.
func (k *Keeper) Beat(ctx context.Context, report func() replica.Heartbeat) (successor *replica.Epoch, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.beat(ctx, report, k.Lease > 0)
}

// beat writes and then lists, while a promotion claims and then reads, so one sees the other.
func (k *Keeper) beat(ctx context.Context, report func() replica.Heartbeat, list bool) (successor *replica.Epoch, err error) {
	if err := k.Replica.AwaitHeartbeat(ctx, k.epoch.Number); err != nil {
		return nil, err
	}
	limit := RequestLimit(k.Lease)
	if k.Lease == 0 {
		limit = 2 * time.Second << min(k.failures, 2)
	}
	beat := report()
	beat.FenceAfter, beat.Renewal = k.Lease.Seconds(), k.Lease > 0
	began := k.Clock()
	if err := k.Replica.WriteHeartbeat(ctx, k.epoch.Number, beat, limit); err != nil {
		k.failures++
		return nil, err
	}
	if k.Clock()-began < time.Second {
		k.failures = 0
	}
	if !list || beat.State == replica.Stopped || beat.State == replica.Starting {
		return nil, nil
	}
	if k.Lease > 0 {
		var cancel func()
		ctx, cancel = context.WithTimeout(ctx, limit)
		defer cancel()
	}
	if successor, err = k.Replica.Successor(ctx, k.epoch); err == nil && successor == nil && k.Lease > 0 {
		k.Extend(began + k.Lease)
	}
	return successor, err
}
