package primary

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/replicator"
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// A restore has ended once no file has changed for restoreRest. Other files get restoreLimit, and a database's copy as long as it grows.
	restoreRest  = time.Second
	restoreLimit = 10 * time.Second
	// keepLimit bounds the download that completes the copy of an overwritten database.
	keepLimit = 30 * time.Second
)

var errReplaced = errors.New("another database has taken the place of the replicated one")

// isBeingRestored reports whether the lost databases have successors that may become the newest state.
// Without --exec, nothing could stop a program that still writes to an old one.
func (p *Primary) isBeingRestored() bool {
	if p.local == nil {
		return false
	}
	all, _, _ := p.local.Successors()
	return len(all) > 0 && (p.host.Exec != "" || !slices.ContainsFunc(all, (*replicator.Successor).IsHeld))
}

// awaitRestore returns once files are no longer moved and written. A program that reads a mixture must end sooner.
func (p *Primary) awaitRestore(ctx context.Context) {
	var changes uint64
	began, changed := time.Now(), time.Now()
	_ = wait.Until(ctx, poll, func() bool { // either way, the wait is over
		if n := p.local.Tree().Changes(); n != changes {
			changes, changed = n, time.Now()
		}
		all, isWhole, mayFollow := p.local.Successors()
		isCopied := !isWhole && slices.ContainsFunc(all, func(s *replicator.Successor) bool { return replicator.WrittenLately(s.Path) })
		isMixed := slices.ContainsFunc(all, func(s *replicator.Successor) bool { return s.IsInUse })
		isOver := len(all) == 0 && !mayFollow || isMixed || time.Since(changed) > restoreRest || time.Since(began) > restoreLimit
		return isOver && !isCopied || p.monitor.Load().isClaimed() || p.Lease.Err() != nil
	})
}

// adoptReplacements ends the run with role.Replaced if sound databases have taken the places of the lost ones.
// Otherwise it returns role.Done, and those count as lost. It adds an error if it has stopped the application to check them.
func (p *Primary) adoptReplacements(ctx context.Context) role.Outcome {
	if p.local == nil || p.local.InPlace() == nil {
		return role.Outcome{}
	}
	p.awaitRestore(ctx)
	if !p.isBeingRestored() {
		return role.Outcome{}
	}
	p.monitor.Load().markStopping()
	p.app.service.Ended(nil)
	p.Lease.ForbidPause()
	p.stopApplications(fenceGrace)
	all, _, _ := p.local.Successors()
	replacement, isSound := p.checkSuccessors(all)
	if !isSound {
		return role.Outcome{Event: role.Done, Err: errReplaced}
	}
	p.host.Replacement = replacement
	p.host.Log.Warn("another database has taken the path, and becomes the newest state", "paths", replacement.Paths, "to_go_back", replacement.WayBack())
	p.sender.Protect(shipping.Gate, errReplaced) // or the standby would take over with the old state
	giveUp, cancel := context.WithTimeout(context.Background(), restoreLimit)
	defer cancel()
	_ = wait.Until(giveUp, failover.PingPeriod/10, func() bool { return !p.sender.MayHaveCurrentStandby() }) // if it takes over, the new files are kept
	p.sender.Stop()
	p.Lease.End()
	p.monitor.Load().stop()
	beat := p.monitor.Load().report()
	beat.State, p.yielding = replica.Stopped, false
	p.host.ForgetSolitude()
	_ = p.writeLastHeartbeat(p.monitor.Load().epoch, beat, false) // otherwise the next start waits for the lease
	return role.Outcome{Event: role.Replaced, Err: errReplaced}
}

// checkSuccessors also keeps the commits of the old databases that the bucket lacks, whichever state counts afterwards.
func (p *Primary) checkSuccessors(all []*replicator.Successor) (r *localfile.Replacement, isSound bool) {
	ctx, cancel := context.WithTimeout(context.Background(), keepLimit)
	defer cancel()
	r, isSound = &localfile.Replacement{At: time.Now()}, len(all) > 0
	for _, s := range all {
		r.Paths = append(r.Paths, s.Path)
		if s.At.Before(r.At) {
			r.At = s.At
		}
		if err := s.Check(p.source != nil && !p.host.Async); err != nil {
			p.host.Log.Error("the file that has taken the path cannot be the newest state, so it is kept and the replicated database comes back", "path", s.Path, "error", err)
			p.host.Notices.RefusedReplacement(s.Path, err)
			isSound = false
		}
		kept, err := s.KeepOld(ctx)
		if err != nil {
			p.host.Log.Error("the old database is restorable only up to its last upload", "error", err)
		}
		if kept != "" {
			r.Kept = append(r.Kept, kept)
		}
	}
	return r, isSound
}

// endAdoption follows the start of the application, from which on the files are the primary's like any others.
func (p *Primary) endAdoption(e *replica.Epoch) {
	if r := p.host.Replacement; r != nil {
		p.host.Replacement, p.host.Force = nil, false
		p.host.Notices.AdoptedReplacement(e.Number, r.WayBack())
	}
}
