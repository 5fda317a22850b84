package primary

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"sync"
	"time"

	"github.com/superfly/ltx"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/litestream"
	"github.com/holdfast-db/holdfast/internal/sqlite/ltxfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	parallelReads = 16
	inspectPeriod = time.Hour // the first snapshot is copied to each level in turn
)

// verifyUploads reads each upload back from the bucket. Litestream's word only says where to look.
func (m *Monitor) verifyUploads(ctx context.Context) {
	for m.verifyNow.Await(ctx, 2*uploadPoll) {
		request, cancel := m.connected(ctx)
		for m.verifyNext(request) {
			continue
		}
		cancel()
	}
}

// verifyNext reports whether it confirmed everything that it looked for.
func (m *Monitor) verifyNext(ctx context.Context) bool {
	m.mu.Lock()
	txid, uploaded, uploading, first, damaged := m.txid, m.uploaded, m.uploading, m.tracker.through.IsZero(), m.damage != nil
	m.mu.Unlock()
	count := min(max(uploaded, txid)-txid, parallelReads)
	if count == 0 && uploading { // part of a backlog may have arrived
		count = 1
	}
	if count == 0 || damaged {
		return false
	}
	headers, errs := make([]ltx.Header, count), make([]error, count)
	var reads sync.WaitGroup
	for i := range count {
		reads.Go(func() {
			file := m.p.Replica.Increment(replica.Position{Epoch: m.Epoch.Number, TXID: txid + 1 + i})
			headers[i], errs[i] = m.auditor.ReadWithProgress(ctx, file, func() { m.update(func() { m.recordProgress(time.Now()) }) })
		})
	}
	reads.Wait()
	var err error
	m.update(func() {
		for i := 0; i < len(errs) && err == nil; i++ {
			if err = errs[i]; err == nil && m.advance(uint64(headers[i].MaxTXID)) {
				m.tracker.confirm(dbfile.PositionOf(headers[i]))
			}
		}
		m.verifyErr = err
		if errors.Is(err, bucket.ErrNotFound) && m.txid >= uploaded {
			m.verifyErr = nil
		} else if errors.Is(err, bucket.ErrNotFound) {
			m.auditNow.Send()
		}
	})
	if errors.Is(err, replica.ErrDamaged) {
		m.ReportDamage(err)
	}
	if first && errs[0] == nil {
		m.beatNow.Send()
	}
	return err == nil && !m.p.leaving.Load()
}

// recordProgress notes that a long transfer has moved on. The caller holds m.mu.
func (m *Monitor) recordProgress(now time.Time) {
	m.moved = now
	m.tracker.progress(now)
}

// advance counts an upload as replicated, and reports whether it did. An upload that is found during a change of
// epoch may have arrived after the new epoch's parent was fixed, so it does not count. The caller holds m.mu.
func (m *Monitor) advance(txid uint64) bool {
	if txid <= m.txid || m.p.leaving.Load() {
		return false
	}
	m.txid, m.advanced = txid, time.Now()
	return true
}

// Confirm is for a writer that verifies its uploads by itself. It reports whether the one with that TXID counts as replicated.
func (m *Monitor) Confirm(txid uint64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.txid, m.audited = max(m.txid, m.uploaded), true
	return m.advance(txid)
}

// ReportDamage is requestRepair for damage in the bucket, of which it also tells.
func (m *Monitor) ReportDamage(err error) {
	if m.requestRepair(err) {
		m.p.Notices.FoundDamage(err)
	}
}

// requestRepair raises the alarm and asks for a new epoch. It reports whether it is the first to do so.
func (m *Monitor) requestRepair(cause error) (first bool) {
	m.update(func() {
		if first = m.damage == nil; first {
			m.damage = cause
			m.beatNow.Send()
			m.damaged.Send()
		}
	})
	return first
}

// audit keeps checking that the epoch can be restored.
func (m *Monitor) audit(ctx context.Context) {
	var compactions litestream.CompactionWatch
	thinned, last := time.Now(), time.Time{}
	for pause := time.Duration(0); m.auditNow.Await(ctx, pause); {
		m.mu.Lock()
		reached, audited, lost := max(m.txid, m.uploaded), m.audited, errors.Is(m.verifyErr, bucket.ErrNotFound)
		skip := m.txid == 0 && !lost || m.damage != nil // verifyUploads reads the first file
		m.mu.Unlock()
		pause = m.timing.Audit
		if rests := audited && !lost && m.isSteady() && time.Since(last) < host.SteadyAudit; skip || rests {
			continue
		}
		last = time.Now()
		depth := replica.Routine
		if !audited {
			depth, pause = replica.Spot, time.Second
		}
		result, err := m.auditor.Audit(ctx, reached, depth, math.MaxInt64)
		if errors.Is(err, replica.ErrDamaged) {
			m.ReportDamage(err)
		}
		if err != nil {
			compactions.Forget()
			continue
		}
		var starved time.Time
		m.update(func() {
			starved = m.starved
			m.audited = true
			if lost { // compaction has replaced the increments
				m.txid = max(m.txid, result.TXID-1)
			}
		})
		if !m.p.isMember() {
			_ = m.p.Replica.RepairClaim(ctx, m.Epoch) // the next audit tries again
		}
		if level := compactions.Observe(result.Files, litestream.SnapshotPeriod(m.p.Retention), starved, time.Now()); level > 0 {
			routine.Offer(m.stalled, fmt.Errorf("the compaction to level %d does not finish", level))
		}
		if time.Since(thinned) > prunePeriod {
			thinned = time.Now()
			_ = m.p.Replica.Thin(ctx, m.Epoch.Number, result.Files, thinned.Add(-replica.FineRetention)) // the next round tries again
		}
		pause *= time.Duration(min(1+len(result.Files)/1000, 8)) // a request lists 1000 files
	}
}

// inspect reads a snapshot back, and checks the database in it as a restore would. It has no precedence over the application.
func (m *Monitor) inspect(ctx context.Context, f replica.File, read func(ltxfile.Visitor) (ltx.Header, error)) (err error) {
	priority.Ordinary(func() { err = m.checkSnapshot(ctx, f, read) })
	return err
}

func (m *Monitor) checkSnapshot(ctx context.Context, f replica.File, read func(ltxfile.Visitor) (ltx.Header, error)) error {
	m.mu.Lock()
	due := m.inspected.IsZero() || f.Level == replica.SnapshotLevel && time.Since(m.inspected) > inspectPeriod
	m.mu.Unlock()
	var image *dbfile.Image
	if info, err := os.Stat(m.p.Path); due && err == nil && m.p.RequireSpace(2*info.Size(), "") == nil { // the application needs space too
		if file, remove, err := m.p.Dir.CreateInspection(m.Epoch.Number); err == nil {
			image = dbfile.NewImage(file)
			defer remove()
		}
	}
	var local error // must not count as a failed download
	h, err := read(func(h *ltx.Header, pgno uint32, page []byte) error {
		if pgno%1024 == 0 {
			m.update(func() { m.moved = time.Now() })
		}
		if image != nil && local == nil {
			local = image.WritePage(h, pgno, page)
		}
		return nil
	})
	if err != nil || !due {
		return err
	}
	if image == nil {
		local = errors.New("not enough disk space")
	} else if local = cmp.Or(local, image.Commit(h)); local == nil {
		_, local = dbfile.Check(ctx, image.Name())
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	checked := local == nil || errors.Is(local, dbfile.ErrCorrupt)
	m.update(func() {
		m.inspected = time.Now()
		if checked {
			m.corruption = local
		}
	})
	if !checked {
		m.p.Log.Warn("cannot check the structure of the snapshot", "error", local)
	}
	return nil
}

// prune deletes expired epochs.
func (m *Monitor) prune(ctx context.Context) {
	for pause := time.Minute; wait.Sleep(ctx, min(pause, m.p.Retention)); {
		if h := m.health(); !h.Ready || h.Has(alarm.SQLiteUnrestorable) {
			continue
		}
		deleted, err := m.p.Replica.Prune(ctx, m.Epoch, time.Now().Add(-m.p.Retention))
		pause = prunePeriod
		if len(deleted) > 0 {
			m.p.Log.Info("deleted expired epochs", "epochs", deleted)
		}
		if err == nil {
			err = m.files.prune(ctx, time.Now().Add(-m.p.Retention))
			err = errors.Join(err, m.p.Replica.PruneReports(ctx, m.Epoch.Node, !m.p.Automatic || m.readiness().Ready))
		}
		if err != nil && ctx.Err() == nil {
			m.p.Log.Warn("cannot apply retention", "error", err)
		}
	}
}
