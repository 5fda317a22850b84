package sqlite

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	roleRetry    = 250 * time.Millisecond
	takeoverWait = 2 * time.Second
)

var errCopied = errors.New("the state directory is a copy of the primary's")

// Run takes whichever role is free, and changes it by itself: it is the primary, or a standby
// that replaces a dead primary. It needs Exec and FenceAfter. It returns when ctx ends, when
// the application exits, or after an error that waiting cannot fix.
func Run(ctx context.Context, o Options) error {
	o.automatic, o.follows = true, true
	return run(ctx, o, func(n *node) error {
		n.createDirectory()
		return n.runAutomatic(ctx)
	})
}

func (n *node) runAutomatic(ctx context.Context) error {
	var last, told error
	for wasted, lapses := 0, 0; ; {
		claims, began := n.claims, time.Now()
		err := n.lead(ctx, func(ctx context.Context) error { return n.takeRole(ctx, lapses) })
		if lapses++; !errors.Is(err, errLeaseEnded) && !errors.Is(err, context.DeadlineExceeded) {
			lapses = 0
		} else if time.Since(began) > time.Minute {
			lapses = 1
		}
		if err == nil || ctx.Err() != nil || errors.Is(err, errApplication) || n.dir.stopping {
			return err
		}
		if lost := n.disk.writable(); errors.Is(lost, errStateLost) {
			return lost
		}
		if err = n.makeWay(ctx, err, last); n.permanent(err) {
			return err
		}
		cause := obstacle(err, last)
		if cause != nil && (told == nil || told.Error() != cause.Error()) {
			n.Log.Warn("no role yet, trying again", "error", cause)
		}
		told = cause
		n.reportWaiting(cause)
		pause := roleRetry
		if wasted++; n.claims == claims || err == nil || time.Since(began) > time.Minute {
			wasted = 0
		} else if wasted > 1 { // a host that claims and fails must let the others try
			pause = 4 * n.FenceAfter
		}
		if last = err; err != nil && !wait.Sleep(ctx, pause) {
			return nil
		}
	}
}

// obstacle returns why a host has no role, or nil if it has only met a handover, which the next attempt follows.
func obstacle(err, last error) error {
	for _, handover := range []error{errRunning, errChanged, replica.ErrClaimLost} {
		if errors.Is(err, handover) && !errors.Is(last, handover) {
			return nil
		}
	}
	return err
}

// takeRole lets a former primary resume, and makes any other host a standby if there is something to follow.
// lapses counts the attempts in a row that the bucket was too slow for.
func (n *node) takeRole(ctx context.Context, lapses int) error {
	began := time.Now()
	h, err := n.replica.History(ctx)
	if err != nil {
		return err
	}
	n.contacted = true
	if err := n.recoverLostCatalog(ctx, h); err != nil {
		return err
	}
	if n.disk.present() && n.dir.Role == roleStandby || !n.disk.present() && h.Current != nil {
		return n.follow(ctx)
	}
	// After a short outage, a test that hangs would let a standby be first.
	if took := time.Since(began); n.Stretch && (lapses > 3 || lapses > 0 && took > time.Second) {
		n.stretchLease(ctx, 3*time.Second+2*took)
	} else {
		n.stretched = 0
	}
	return n.replicate(ctx)
}

// stretchLease fits the default lease to a bucket that is slow twice in a row. After an outage it is not.
func (n *node) stretchLease(ctx context.Context, limit time.Duration) {
	lease := time.Hour
	for i := 0; i < 2 && lease > n.FenceAfter; i++ {
		ctx, cancel := context.WithTimeout(ctx, min(limit, 3*requestTimeout))
		began, err := time.Now(), n.replica.Probe(ctx, fmt.Sprint(n.dir.owner.Node, "-", i))
		if err == nil {
			_, err = n.replica.Numbers(ctx)
		}
		if cancel(); err != nil {
			return
		}
		lease = min(lease, failover.Stretch(time.Since(began)))
	}
	if n.stretched = lease; lease > n.FenceAfter {
		n.Log.Warn("the bucket is too slow for the default lease, so a failover will take longer; consider --peer-address", "fence_after", lease)
	}
}

// makeWay makes a host whose file cannot be the primary's a standby, and returns any other error unchanged.
func (n *node) makeWay(ctx context.Context, err, last error) error {
	is := func(target error) bool { return errors.Is(err, target) }
	copied := is(errRunning) && errors.Is(last, errRunning) && n.disk.present() // from a primary's disk
	switch {
	case is(errResigned) && is(errStateLost): // the standbys wait for this host
		return err
	case is(errResigned):
		n.reportWaiting(err)
		n.awaitSuccessor(ctx)
		return nil
	case is(errSuperseded):
		return n.rejoin(ctx)
	case is(errEmptyFile): // of a host that lost the race for the first epoch
	case is(errStale), copied:
		n.Log.Warn("local file is not the newest state", "hint", rollbackHint)
	case n.dir.Role == rolePrimary && (is(errForeign) || is(dbfile.ErrNotDatabase) || is(dbfile.ErrCorrupt)) && n.canRestore(ctx):
		n.Log.Warn("local file is no longer the database", "error", err)
	default:
		return err
	}
	if err := n.becomeStandby(ctx); err != nil {
		return err
	}
	if h, err := n.replica.History(ctx); copied && err == nil && h.Current != nil && h.Current.Node == n.dir.Node {
		return errCopied
	}
	return nil
}

// canRestore reports whether the bucket has a database to replace a local file with.
func (n *node) canRestore(ctx context.Context) bool {
	h, err := n.replica.History(ctx)
	return err == nil && h.Current != nil
}

// awaitSuccessor gives the standbys time to claim the role that this host gave up.
func (n *node) awaitSuccessor(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*n.FenceAfter)
	defer cancel()
	_ = wait.Until(ctx, claimPoll, func() bool {
		h, err := n.replica.History(ctx)
		return n.dir.Role == roleStandby || err == nil && h.Newest != nil && h.Newest.Node != n.dir.Node
	})
}

func (n *node) permanent(err error) bool {
	is := func(target error) bool { return errors.Is(err, target) }
	if is(errRunning) {
		return false
	}
	return slices.ContainsFunc([]error{ErrRefused, ErrInvalid, errCopied, replica.ErrFormat, dbfile.ErrNotDatabase, dbfile.ErrCorrupt}, is) ||
		!n.contacted && (is(bucket.ErrDenied) || is(bucket.ErrNoBucket))
}

// reportWaiting shows in /health why the host has no role.
func (n *node) reportWaiting(cause error) {
	n.reportHealth(func() Health {
		h := starting()
		if cause != nil {
			h.raise(replica.AlarmNoRole, cause)
			h.FailoverReason = cause.Error()
		}
		return h
	})
}
