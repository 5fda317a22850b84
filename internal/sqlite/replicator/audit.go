package replicator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/litestream"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// idleAudit is the longest time between two audits of a database that has no new uploads.
	idleAudit = time.Hour
	// idleAuditsPerRound is how many of those a round takes at least.
	idleAuditsPerRound = 4
	thinPeriod         = 10 * time.Minute
)

// auditState belongs to whoever has set running.
type auditState struct {
	running     atomic.Bool
	next        time.Time // the earliest next audit
	txid        uint64    // that was read back at the last one
	thinned     time.Time
	compactions litestream.CompactionWatch
}

// keepAuditing is the one audit of the bucket. Each round takes the streams that have new uploads, and a share of the others.
// Between two rounds, it takes those that cannot be trusted without it.
func (s *Set) keepAuditing(ctx context.Context, period time.Duration) {
	var audits sync.WaitGroup
	defer audits.Wait()
	var rotation routine.Rotation[*stream]
	lastRound := time.Now()
	for pause := time.Duration(0); s.auditNow.Await(ctx, pause); {
		all, now := s.streams(), time.Now()
		gap := period
		if s.Primary.IsSteady() {
			gap = max(period, host.SteadyAudit)
		}
		isRound := now.Sub(lastRound) >= gap
		var inTurn []*stream
		if isRound {
			lastRound = now
			inTurn = rotation.Next(all, max(idleAuditsPerRound, 1+int(time.Duration(len(all))*gap/idleAudit)))
		}
		pause = period
		for _, each := range all {
			if each.needsAudit() {
				pause = time.Second
			}
			if each.beginAudit(isRound, slices.Contains(inTurn, each), now) {
				audits.Go(func() { each.runAudit(ctx, period) })
			}
		}
		wait.Sleep(ctx, samplePeriod) // each stream of a directory that starts sends a signal
	}
}

// needsAudit reports whether only an audit can tell what the stream has.
func (s *stream) needsAudit() bool {
	remote := s.state()
	isLost := errors.Is(remote.verifyErr, bucket.ErrNotFound)
	return remote.damage == nil && (isLost || !remote.audited)
}

// beginAudit reports whether an audit is due, and then the caller must call runAudit.
func (s *stream) beginAudit(isRound, inTurn bool, now time.Time) bool {
	if !s.audit.running.CompareAndSwap(false, true) {
		return false
	}
	remote := s.state()
	hasFiles := remote.count.ReadBack > 0 && remote.damage == nil // keepVerifying reads the first one
	isRoutine := isRound && hasFiles && (inTurn || remote.count.ReadBack != s.audit.txid)
	due := (isRoutine || s.needsAudit()) && !now.Before(s.audit.next)
	s.audit.running.Store(due)
	return due
}

// runAudit checks that the stream can be restored, and that Litestream compacts it.
func (s *stream) runAudit(ctx context.Context, period time.Duration) {
	a, r := &s.audit, s.replicator
	defer a.running.Store(false)
	endTurn, ok := r.set.audits.Take(ctx)
	if !ok {
		return
	}
	defer endTurn()
	before := s.state()
	depth := replica.Routine
	if !before.audited {
		depth = replica.Spot
	}
	a.next = time.Now().Add(time.Second - uploadPoll)
	result, err := s.auditor.Audit(ctx, before.count.Position(), depth, math.MaxInt64)
	if r.stream.Load() != s {
		return
	}
	if errors.Is(err, replica.ErrDamaged) {
		s.reportDamage(err)
	}
	if err != nil {
		a.compactions.Forget()
		return
	}
	a.txid = before.count.ReadBack
	a.next = a.next.Add(period * time.Duration(min(len(result.Files)/1000, 7))) // a request lists 1000 files
	s.update(func() {
		s.remote.audited = true
		if errors.Is(before.verifyErr, bucket.ErrNotFound) { // compaction has replaced the increments
			s.remote.count.ReadBack = max(s.remote.count.ReadBack, result.TXID-1)
		}
	})
	if r.name == "" {
		_ = s.replica.RepairClaim(ctx, s.id) // the next audit tries again
	}
	if level := a.compactions.Observe(result.Files, litestream.SnapshotPeriod(r.set.Host.Retention), s.state().starved, time.Now()); level > 0 {
		r.reportStall(fmt.Errorf("the compaction to level %d does not finish", level))
	}
	a.thinned = cmp.Or(a.thinned, time.Now())
	if time.Since(a.thinned) > thinPeriod {
		a.thinned = time.Now()
		_ = s.replica.Thin(ctx, s.id.Number, result.Files, a.thinned.Add(-replica.FineRetention)) // a later audit tries again
	}
}

// auditAll fails if a file of any stream is missing or damaged. With repairs, it has that stream replaced.
func (s *Set) auditAll(ctx context.Context, repairs bool) error {
	var all errgroup.Group
	all.SetLimit(parallelReads)
	for _, each := range s.streams() {
		all.Go(func() error {
			result, err := each.auditor.Audit(ctx, each.position(), replica.Minimal, 64<<20)
			if repairs && errors.Is(err, replica.ErrDamaged) {
				each.reportDamage(err)
			}
			if err != nil && each.replicator.name != "" {
				return fmt.Errorf("%s: %w", each.replicator.name, err)
			}
			each.update(func() { each.remote.fileCount = len(result.Files) })
			return err
		})
	}
	return all.Wait()
}

// checkRestorable fails if the epoch's record or one of its files is missing or damaged.
func (s *Set) checkRestorable(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, s.auditLimit())
	defer cancel()
	files := routine.Start(func() error { return s.auditAll(ctx, false) })
	_, err := s.Host.Replica.Successor(ctx, s.root.stream.Load().id)
	return cmp.Or(err, files())
}

// auditLimit is how long auditAll may take.
func (s *Set) auditLimit() time.Duration {
	return FlushTimeout + time.Duration(len(s.directory.list()))*100*time.Millisecond
}
