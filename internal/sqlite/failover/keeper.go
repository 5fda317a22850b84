package failover

import (
	"context"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Clock reads a host's monotonic clock.
type Clock func() Instant

// Holder is what runs under a lease.
type Holder interface {
	// Renew follows a proof that no other host has taken over. The application must have stopped by until.
	Renew(until Instant)
	Shorten(until Instant)
}

// Keeper writes a primary's heartbeats and renews its lease. Of the methods that send requests, only calls of Renew may overlap.
type Keeper struct {
	Replica *replica.Replica
	Clock   Clock
	Lease   time.Duration // with standbys; 0 without a lease
	Holder  Holder

	mu          sync.Mutex
	epoch       *replica.Epoch
	solitude    solitude
	sent        Instant // the last heartbeat
	writing     bool    // it is still under way
	postponed   bool    // the next one
	failures    int
	renewed     Instant // when the last successful renewal in this epoch began; 0 before the first
	countsFrom  Instant // the start of the lease that heartbeats have earned
	announced   renewal // the last heartbeat that was stored
	storedUsual float64 // UsualLease of the last heartbeat that was stored
	speed       Speed
}

// solitude says whether the application runs under the lease.
type solitude int

const (
	leased  solitude = iota
	lone             // heartbeats say that it does not, and it does not once one of them is followed by a listing
	joining          // the same until the next renewal, from which the lease counts
)

// renewal is a heartbeat that was sent.
type renewal struct {
	began, from Instant // when, and from when its lease counts
	isLone      bool
}

func (k *Keeper) update(change func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	change()
}

// Enter moves the heartbeats to e, for good, and looks for claims. The application may start if there is none.
func (k *Keeper) Enter(ctx context.Context, e *replica.Epoch, report func() replica.Heartbeat) (successor *replica.Epoch, err error) {
	k.update(func() { k.epoch, k.renewed = e, 0 })
	if err := k.Replica.AwaitHeartbeat(ctx, e.Number); err != nil {
		return nil, err
	}
	return k.beat(ctx, report, RequestLimit(k.Lease), true)
}

// IsLone reports whether heartbeats say that the application runs without its lease.
func (k *Keeper) IsLone() (isLone bool) {
	k.update(func() { isLone = k.solitude != leased })
	return isLone
}

// GoAlone gives the lease up with the next renewal. The primary must accept no standby before Join.
func (k *Keeper) GoAlone() {
	if k.Lease > 0 {
		k.update(func() { k.solitude = lone })
	}
}

// Detach lets a lone host's application run before any heartbeat.
func (k *Keeper) Detach() {
	if k.IsLone() {
		k.Holder.Renew(never)
	}
}

// Join takes the lease again: now if the last renewal is recent, and otherwise with the next one.
func (k *Keeper) Join() {
	k.update(func() {
		if k.solitude == leased {
			return
		}
		k.solitude = joining
		if k.renewed > 0 && k.Clock()-k.renewed < k.Lease/2 {
			k.takeLease()
		}
	})
}

// takeLease sets the end that the last renewal has earned. Only then may a heartbeat say so. The caller holds k.mu.
func (k *Keeper) takeLease() {
	k.solitude = leased
	k.Holder.Shorten(k.countsFrom + k.Lease)
}

// Fitting returns the default lease for the bucket's recent speed.
func (k *Keeper) Fitting() (lease time.Duration) {
	k.update(func() { lease = k.speed.Lease() })
	return lease
}

// MakeWay returns when a last heartbeat need not wait for the one before it, and postpones the next renewal to keep it so.
func (k *Keeper) MakeWay(ctx context.Context) {
	_ = wait.Until(ctx, 5*time.Millisecond, func() (free bool) { // otherwise Leave waits
		k.update(func() {
			k.postponed = true
			free = !k.writing && !k.Replica.Crowded(k.epoch.Number)
		})
		return free
	})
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
	var delay time.Duration
	k.update(func() {
		if k.postponed && k.failures == 0 && k.speed.last < MinLease/6 {
			delay = k.sent + MinLease/2 - k.Clock()
		}
		k.postponed = false
	})
	wait.Sleep(ctx, delay)
	return ctx.Err()
}

// Renew writes a heartbeat. With a lease, it then looks for claims, and renews the lease if there is none.
// Its requests get as long as they can be of use, or as keeps them from piling up in a stall.
func (k *Keeper) Renew(ctx context.Context, report func() replica.Heartbeat) (successor *replica.Epoch, err error) {
	limit := k.Lease
	if k.IsLone() {
		limit = max(limit, slowestRequest)
	}
	return k.beat(ctx, report, limit, k.Lease > 0)
}

// Announce writes a heartbeat, and renews no lease.
func (k *Keeper) Announce(ctx context.Context, report func() replica.Heartbeat) error {
	_, err := k.beat(ctx, report, k.Lease, false)
	return err
}

// RenewAnnounced is the second half of Renew, for the last heartbeat that was stored. The lease counts from that heartbeat.
func (k *Keeper) RenewAnnounced(ctx context.Context) (successor *replica.Epoch, err error) {
	var last renewal
	k.update(func() { last = k.announced })
	ctx, cancel := context.WithTimeout(ctx, max(k.Lease, MinLease))
	defer cancel()
	if successor, err = k.Replica.Successor(ctx, k.epoch); err == nil && successor == nil && k.Lease > 0 {
		k.update(func() { k.renew(last) })
	}
	return successor, err
}

// describe adds the terms of the lease to a heartbeat. The caller holds k.mu.
func (k *Keeper) describe(beat *replica.Heartbeat) {
	var link replica.Link
	if beat.Link != nil {
		link = *beat.Link
	}
	link.Lease = k.Lease.Seconds()
	beat.Link, beat.Renewal = &link, k.Lease > 0
	beat.FenceAfter, beat.Promised.Lease, beat.UsualLease = 0, 0, 0
	if k.solitude != leased {
		link.Lease, beat.UsualLease = LoneSilence.Seconds(), k.Lease.Seconds()
	}
}

// Published returns a heartbeat that has only the link and the terms of the lease. It is that of a lone host until the standbys can read that it is not.
func (k *Keeper) Published(link *replica.Link) (beat replica.Heartbeat) {
	beat.Link = link
	k.update(func() {
		k.describe(&beat)
		beat.UsualLease = k.storedUsual
	})
	return beat
}

// beat writes and then lists, while a promotion claims and then reads, so one sees the other.
func (k *Keeper) beat(ctx context.Context, report func() replica.Heartbeat, limit time.Duration, list bool) (successor *replica.Epoch, err error) {
	beat := report()
	began := k.Clock()
	from := began
	k.update(func() {
		if k.Lease == 0 {
			limit = 2 * time.Second << min(k.failures, 2)
		}
		k.describe(&beat)
		if k.writing || k.Replica.Crowded(k.epoch.Number) { // the store may keep the other heartbeat
			from -= replica.WriteSpacing
		}
		k.sent, k.writing = began, true
	})
	err = k.Replica.WriteHeartbeat(ctx, k.epoch.Number, beat, limit)
	k.update(func() {
		k.writing = k.writing && k.sent != began
		if err != nil {
			k.failures++
			return
		}
		k.storedUsual, k.announced = beat.UsualLease, renewal{began, from, beat.Alone()}
		if k.Clock()-began < time.Second {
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
		k.update(func() {
			k.speed.Note(began, k.Clock())
			k.renew(renewal{began, from, beat.Alone()})
		})
	}
	return successor, err
}

// renew follows a listing without a claim. The caller holds k.mu.
func (k *Keeper) renew(r renewal) {
	k.renewed, k.countsFrom = max(k.renewed, r.began), max(k.countsFrom, r.from)
	k.Holder.Renew(r.from + k.Lease)
	switch {
	case k.solitude == joining:
		k.takeLease()
	case k.solitude == lone && r.isLone:
		k.Holder.Renew(never)
	}
}
