package sqlite

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	roleRetry    = 250 * time.Millisecond
	takeoverWait = 2 * time.Second
)

// Run takes whichever role is free, and changes it by itself: it is the primary, or a standby
// that replaces a dead primary. It needs Exec and FenceAfter. It returns when ctx ends, when
// the application exits, or after an error that waiting cannot fix.
func Run(ctx context.Context, o Options) error {
	o.automatic = true
	return run(ctx, o, func(n *node) error {
		n.createDirectory()
		return n.runAutomatic(ctx)
	})
}

func (n *node) runAutomatic(ctx context.Context) error {
	var last error
	for wasted := 0; ; {
		claims, began := n.claims, time.Now()
		err := n.lead(ctx, n.takeRole)
		if err == nil || ctx.Err() != nil || errors.Is(err, errApplication) || n.dir.stopping {
			return err
		}
		if err = n.makeWay(ctx, err, last); n.permanent(err) {
			return err
		}
		if err != nil && (last == nil || last.Error() != err.Error()) {
			n.Log.Warn("no role yet, trying again", "error", err)
		}
		n.reportWaiting(err)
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

// takeRole lets a former primary resume, and makes any other host a standby if there is something to follow.
func (n *node) takeRole(ctx context.Context) error {
	h, err := n.replica.History(ctx)
	if err != nil {
		return err
	}
	n.contacted = true
	if n.disk.present() && n.dir.Role == roleStandby || !n.disk.present() && h.Current != nil {
		return n.follow(ctx)
	}
	return n.replicate(ctx)
}

// makeWay sets aside a file that cannot be the primary's, and returns any other error unchanged.
func (n *node) makeWay(ctx context.Context, err, last error) error {
	switch {
	case errors.Is(err, errSuperseded):
		return n.rejoin(ctx)
	case errors.Is(err, errStale), errors.Is(err, errRunning) && errors.Is(last, errRunning) && n.disk.present(): // a copy of a primary's disk
		n.Log.Warn("local file is not the newest state")
		return n.retire(ctx)
	case errors.Is(err, errEmptyFile): // of a host that lost the race for the first epoch
		return n.disk.remove("")
	}
	return err
}

func (n *node) permanent(err error) bool {
	is := func(target error) bool { return errors.Is(err, target) }
	if slices.ContainsFunc([]error{errRunning, errInUse}, is) {
		return false
	}
	return slices.ContainsFunc([]error{ErrRefused, ErrInvalid, replica.ErrFormat, dbfile.ErrNotDatabase, dbfile.ErrCorrupt}, is) ||
		!n.contacted && (is(bucket.ErrDenied) || is(bucket.ErrNoBucket))
}

// reportWaiting shows in /health why the host has no role.
func (n *node) reportWaiting(cause error) {
	n.reportHealth(func() Health {
		h := starting()
		if cause != nil {
			h.raise(replica.AlarmNoRole, cause)
		}
		return h
	})
}
