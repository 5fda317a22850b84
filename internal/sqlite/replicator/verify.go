package replicator

import (
	"cmp"
	"context"
	"errors"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/superfly/ltx"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/ltxfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

const (
	parallelReads = 16
	inspectPeriod = time.Hour // the first snapshot is copied to each level in turn
)

// keepVerifying reads each upload back from the bucket. Litestream's word only says where to look.
func (s *stream) keepVerifying(ctx context.Context) {
	set := s.replicator.set
	for pause := routine.Forever; s.verifyNow.Await(ctx, pause); {
		request, end := set.Requests.Begin(ctx)
		for s.verifyNext(request) {
			continue
		}
		end()
		pause = routine.Forever
		if remote := s.state(); remote.count.Reported > remote.count.ReadBack && remote.damage == nil {
			pause = 2 * uploadPoll
		}
	}
}

// verifyNext reports whether it confirmed everything that it looked for.
func (s *stream) verifyNext(ctx context.Context) bool {
	before := s.state()
	count := min(before.count.Position()-before.count.ReadBack, parallelReads)
	if count == 0 && before.uploading { // part of a backlog may have arrived
		count = 1
	}
	if count == 0 || before.damage != nil {
		return false
	}
	headers, errs := make([]ltx.Header, count), make([]error, count)
	var reads sync.WaitGroup
	for i := range count {
		reads.Go(func() {
			file := s.replica.Increment(replica.Position{Epoch: s.id.Number, TXID: before.count.ReadBack + 1 + i})
			headers[i], errs[i] = s.auditor.ReadWithProgress(ctx, file, func() { s.update(func() { s.recordProgress(time.Now()) }) })
		})
	}
	reads.Wait()
	sound := slices.IndexFunc(errs, func(err error) bool { return err != nil })
	if sound < 0 {
		sound = len(errs)
	}
	err := cmp.Or(errs...)
	s.recordReads(headers[:sound], err, before.count.Reported)
	if errors.Is(err, replica.ErrDamaged) {
		s.reportDamage(err)
	}
	return err == nil && !s.state().count.Closed
}

// recordReads counts the uploads before the first failure. reported is the last one that should exist.
func (s *stream) recordReads(headers []ltx.Header, failure error, reported uint64) {
	set := s.replicator.set
	s.mu.Lock()
	defer s.mu.Unlock()
	isFirst := s.tracker.through.IsZero()
	for _, h := range headers {
		if s.remote.count.Advance(uint64(h.MaxTXID)) {
			s.tracker.confirm(dbfile.PositionOf(h))
		}
	}
	s.remote.verifyErr = failure
	if errors.Is(failure, bucket.ErrNotFound) && s.remote.count.ReadBack >= reported {
		s.remote.verifyErr = nil
	}
	if len(headers) > 0 {
		s.tendNow.Send()
		set.directory.recordSoon()
	}
	if len(headers) > 0 && isFirst && s.replicator.name == "" {
		set.Primary.Changed()
	}
	if !s.remote.audited || errors.Is(s.remote.verifyErr, bucket.ErrNotFound) {
		set.auditNow.Send()
	}
}

// inspect reads a snapshot back, and checks the database in it as a restore would. It has no precedence over the application.
func (s *stream) inspect(ctx context.Context, f replica.File, read func(ltxfile.Visitor) (ltx.Header, error)) (err error) {
	endTurn, ok := s.replicator.set.inspections.Take(ctx)
	if !ok {
		return ctx.Err()
	}
	defer endTurn()
	priority.Ordinary(func() { err = s.checkSnapshot(ctx, f, read) })
	return err
}

func (s *stream) checkSnapshot(ctx context.Context, f replica.File, read func(ltxfile.Visitor) (ltx.Header, error)) error {
	file, inspected := s.replicator.file, s.state().inspected
	due := inspected.IsZero() || f.Level == replica.SnapshotLevel && time.Since(inspected) > inspectPeriod
	var image *dbfile.Image
	if info, err := os.Stat(file.Path); due && err == nil && file.RequireSpace(2*info.Size(), "") == nil { // the application needs space too
		if scratch, remove, err := file.Dir.CreateInspection(s.id.Number); err == nil {
			image = dbfile.NewImage(scratch)
			defer remove()
		}
	}
	var local error // must not count as a failed download
	h, err := read(func(h *ltx.Header, pgno uint32, page []byte) error {
		if pgno%1024 == 0 {
			s.update(func() { s.remote.moved = time.Now() })
		}
		if image != nil && local == nil {
			local = image.WritePage(h, pgno, page)
		}
		return nil
	})
	if err != nil || !due {
		return err
	}
	if local == nil {
		local = checkImage(ctx, image, h)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	checked := local == nil || errors.Is(local, dbfile.ErrCorrupt)
	s.update(func() {
		s.remote.inspected = time.Now()
		if checked {
			s.remote.corruption = local
		}
	})
	if !checked {
		file.Log.Warn("cannot check the structure of the snapshot", "error", local)
	}
	return nil
}

// checkImage fails for a nil image.
func checkImage(ctx context.Context, image *dbfile.Image, h ltx.Header) error {
	if image == nil {
		return errors.New("not enough disk space")
	}
	if err := image.Commit(h); err != nil {
		return err
	}
	_, err := dbfile.Check(ctx, image.Name())
	return err
}
