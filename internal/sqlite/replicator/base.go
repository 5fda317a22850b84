package replicator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// pointer is what a stream must store before Litestream can continue from a base.
type pointer struct {
	base      replica.Base
	increment []byte
}

// buildOn has an empty stream that has not started begin with a promoted file's base, which may be nil.
// If that fails, it begins with a snapshot.
func (s *stream) buildOn(b *localfile.Base) {
	if b == nil {
		return
	}
	increment, err := s.replicator.pin.holdAfter(s.id, b)
	if err != nil {
		s.replicator.file.Log.Warn("uploading a snapshot", "reason", err)
		return
	}
	s.pointTo(b.Base, increment, b.Verified)
}

// continueFrom has an empty stream that has not started begin with b, which this host has uploaded.
// last is the heartbeat of b's epoch. It reports whether Litestream can go on from there.
func (s *stream) continueFrom(ctx context.Context, b replica.Base, last replica.Heartbeat) bool {
	increment, err := s.carryOver(ctx, b)
	if err != nil {
		s.replicator.file.Log.Info("uploading a snapshot", "reason", err)
		return false
	}
	s.pointTo(b, increment, b.Trusted(last))
	return true
}

// carryOver gives Litestream's local files after b to the stream, and pins the WAL until it has continued from there.
func (s *stream) carryOver(ctx context.Context, b replica.Base) (increment []byte, err error) {
	r := s.replicator
	if err := s.replica.CheckBase(ctx, b, layout.FileSize(r.file.Path)); err != nil {
		return nil, err
	}
	if increment, err = r.file.Dir.CarryStaging(cmp.Or(b.Stream, b.Epoch), s.id.Number, b.TXID); err != nil {
		return nil, err
	}
	if !r.pin.hold(s.id, b.TXID, func() {}) {
		return nil, errors.New("the WAL no longer continues the last upload")
	}
	return increment, nil
}

func (s *stream) pointTo(b replica.Base, increment []byte, verified []replica.Verified) {
	s.mayPoint, s.remote.pointer = true, &pointer{b, increment}
	s.trust(verified)
}

// storePointer does nothing once it has succeeded.
func (s *stream) storePointer(ctx context.Context) error {
	p, set := s.state().pointer, s.replicator.set
	if p == nil {
		return nil
	}
	ctx, end := set.Requests.Begin(ctx)
	defer end()
	err := s.replica.PointTo(ctx, s.id.Number, p.base, p.increment)
	if errors.Is(err, replica.ErrDamaged) {
		s.reportDamage(err)
	}
	if err != nil {
		return fmt.Errorf("continue epoch %d: %w", p.base.Epoch, err)
	}
	s.update(func() {
		s.remote.pointer, s.remote.audited = nil, false
		s.remote.count.ReadBack, s.remote.count.Reported = p.base.TXID, p.base.TXID+1
	})
	s.verifyNow.Send()
	set.auditNow.Send()
	return nil
}

// copyBases makes the epoch independent of the earlier ones. It first lets the audits confirm those.
func (s *Set) copyBases(ctx context.Context) {
	isUnconfirmed := func(each *stream) bool {
		remote := each.state()
		return remote.count.ReadBack == 0 || !remote.audited
	}
	for pause, backoff := time.Duration(0), time.Second; s.needsBase.Load() && wait.Sleep(ctx, pause); {
		isListed, all := s.directory == nil || s.directory.catalog.isSaved(), s.streams()
		pause = replica.ClaimPoll
		if !isListed || slices.ContainsFunc(all, isUnconfirmed) {
			continue
		}
		err := copyEach(ctx, all)
		if err == nil {
			s.Host.Log.Info("copied the earlier epoch's files inside the bucket", "epoch", all[0].epoch)
			s.needsBase.Store(false)
			s.Primary.Changed()
		} else if ctx.Err() == nil {
			s.Host.Log.Warn("cannot copy the earlier epoch's files, so that epoch is kept", "error", err)
			pause, backoff = backoff, min(2*backoff, 10*time.Minute)
		}
	}
}

func copyEach(ctx context.Context, all []*stream) error {
	var copies errgroup.Group
	copies.SetLimit(4)
	for _, s := range all {
		if s.mayPoint {
			copies.Go(func() error { return s.replica.CopyBase(ctx, s.id.Number) })
		}
	}
	return copies.Wait()
}
