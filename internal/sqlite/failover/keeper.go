package failover

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// Clock reads a host's monotonic clock.
type Clock func() Instant

// Keeper writes a primary's heartbeats and renews its lease. Only calls of Renew may overlap.
type Keeper struct {
	Replica *replica.Replica
	Clock   Clock
	Lease   time.Duration // 0 without one
	Member  string        // this host's name in rosters, if it accepts promises
	// Extend is called with each new end of the lease. The application must be dead by then.
	Extend func(until Instant)
	// Shorten brings the end of the lease forward.
	Shorten func(until Instant)

	mu       sync.Mutex
	epoch    *replica.Epoch
	sent     Instant // the last heartbeat
	writing  bool    // it is still under way
	failures int
	renewed  bool    // in this epoch
	earned   Instant // the end of the lease without promises
	roster   Roster
	stored   bool // the confirmed roster is the newest one in the bucket
}

func (k *Keeper) update(change func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	change()
}

// Enter moves the heartbeats to e, for good, and looks for claims. The application may start if there is none.
func (k *Keeper) Enter(ctx context.Context, e *replica.Epoch, report func() replica.Heartbeat) (successor *replica.Epoch, err error) {
	k.update(func() {
		k.epoch, k.renewed, k.stored = e, false, false
		k.roster.Reset()
	})
	if err := k.Replica.AwaitHeartbeat(ctx, e.Number); err != nil {
		return nil, err
	}
	return k.beat(ctx, report, RequestLimit(k.Lease), true)
}

// Leave writes the last heartbeat.
func (k *Keeper) Leave(ctx context.Context, beat replica.Heartbeat) error {
	if err := k.Replica.AwaitHeartbeat(ctx, k.epoch.Number); err != nil {
		return err
	}
	_, err := k.beat(ctx, func() replica.Heartbeat { return beat }, RequestLimit(k.Lease), false)
	return err
}

// AwaitTurn returns when the next heartbeat may be sent. A slow one does not hold up a renewal.
func (k *Keeper) AwaitTurn(ctx context.Context) error {
	turn, cancel := ctx, func() {}
	if k.Lease > 0 {
		k.update(func() { turn, cancel = context.WithTimeout(ctx, k.sent+RenewalPeriod(k.Lease)*6/5-k.Clock()) })
	}
	defer cancel()
	_ = k.Replica.AwaitHeartbeat(turn, k.epoch.Number)
	return ctx.Err()
}

// Renew writes a heartbeat. With a lease, it then looks for claims, and renews the lease if there is none.
// Its requests get as long as they can be of use.
func (k *Keeper) Renew(ctx context.Context, report func() replica.Heartbeat) (successor *replica.Epoch, err error) {
	return k.beat(ctx, report, k.Lease, k.Lease > 0)
}

// beat writes and then lists, while a promotion claims and then reads, so one sees the other.
func (k *Keeper) beat(ctx context.Context, report func() replica.Heartbeat, limit time.Duration, list bool) (successor *replica.Epoch, err error) {
	beat := report()
	beat.FenceAfter, beat.Renewal, beat.Promises = k.Lease.Seconds(), k.Lease > 0, nil
	began, lease := k.Clock(), k.Lease
	k.update(func() {
		if k.Lease == 0 {
			limit = 2 * time.Second << min(k.failures, 2)
		}
		if k.Member != "" { // earlier releases know no promises, and leave a primary without a lease alone
			beat.FenceAfter, beat.Promises = 0, &replica.Promises{Lease: k.Lease.Seconds(), Primary: k.Member, Roster: k.roster.Members()}
		}
		if k.writing || k.Replica.Crowded(k.epoch.Number) { // the store may keep the other heartbeat
			lease -= replica.WriteSpacing
		}
		k.sent, k.writing = began, true
	})
	err = k.Replica.WriteHeartbeat(ctx, k.epoch.Number, beat, limit)
	k.update(func() {
		if k.writing = k.writing && k.sent != began; err != nil {
			k.failures++
		} else if k.Clock()-began < time.Second {
			k.failures = 0
		}
	})
	if err != nil || !list {
		return nil, err
	}
	if k.Lease > 0 {
		var cancel func()
		ctx, cancel = context.WithTimeout(ctx, limit)
		defer cancel()
	}
	if successor, err = k.Replica.Successor(ctx, k.epoch); err == nil && successor == nil && k.Lease > 0 {
		k.update(func() { k.renewed, k.earned = true, max(k.earned, began+lease) })
		k.Extend(began + lease)
	}
	return successor, err
}

// Promised records a promise that was requested at asked.
func (k *Keeper) Promised(host string, asked Instant) {
	k.update(func() {
		if from, ok := k.roster.Promised(host, asked); ok {
			k.Extend(from + k.Lease)
		}
	})
}

// Declined records a TakingOver that was requested at asked. Every further commit would be lost in that
// takeover, so the primary gives up the time that promises have added. It keeps time for one more renewal.
func (k *Keeper) Declined(host string, asked Instant) {
	k.update(func() {
		if k.roster.Declined(host, asked) {
			k.Shorten(max(k.earned, asked+RenewalPeriod(k.Lease)))
		}
	})
}

// Roster returns the hosts on whose promises the lease can rest.
func (k *Keeper) Roster() (hosts []string) {
	k.update(func() { hosts = k.roster.Members() })
	return hosts
}

// Forget records that a host has stopped, and promises no more.
func (k *Keeper) Forget(host string) { k.update(func() { k.roster.Forget(host) }) }

// UpdateRoster stores the hosts that promise, if they have changed. It reports whether it did.
func (k *Keeper) UpdateRoster(ctx context.Context) bool {
	var hosts []string
	var due bool
	k.update(func() {
		// Before the first renewal, a claimant may still look at the previous epoch's roster.
		hosts = k.roster.Wanted(k.Clock(), k.Lease)
		if due = k.renewed && (!k.stored || !slices.Equal(hosts, k.roster.Members())); due {
			k.stored = false
			k.roster.Announce(hosts)
		}
	})
	// An epoch lives within one boot, so this host's clock orders its rosters.
	if !due || k.Replica.WriteRoster(ctx, k.epoch.Number, k.Clock(), hosts) != nil {
		return false
	}
	if successor, err := k.Replica.Successor(ctx, k.epoch); err != nil || successor != nil {
		return false
	}
	k.update(func() {
		k.stored = true
		k.roster.Confirm(hosts)
	})
	return true
}
