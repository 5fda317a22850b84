package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Retention says which backups to keep. A backup stays if either rule needs it.
// Incremental backups stay as long as their full backup.
// The zero value keeps every backup.
type Retention struct {
	Backups int           // keep this many of the newest healthy full backups
	Window  time.Duration // keep every point of this period restorable
	// Verified names the last verified backup for a copy, which has no verifications of its own.
	Verified string
	InUse    string // a backup that is being verified
}

// abandonedAfter is how long an unfinished backup may go without a new object.
const abandonedAfter = 24 * time.Hour

// PrunePlan is what a prune deletes.
type PrunePlan struct {
	Keep     []string `json:"kept_backups"`
	Delete   []string `json:"deleted_backups"` // including abandoned uploads
	Segments int      `json:"deleted_wal_segments"`
	Bytes    int64    `json:"deleted_bytes"`
	// KeptBecause has the reason for each of Keep, and for an unfinished backup that holds WAL.
	KeptBecause map[string]string `json:"kept_because"`
	// Versioning is set by a caller that reports the plan. Bytes are freed only if it is off.
	Versioning bucket.Versioning `json:"bucket_versioning,omitempty"`

	alone    string // the backup whose later WAL is no longer held
	wal      *Index
	obsolete func(xlog.Segment) bool
	settings []string // keys
}

// PlanPrune applies r to the catalog of the latest timeline. It does no I/O.
func (c *Catalog) PlanPrune(r Retention, now time.Time) (PrunePlan, error) {
	if c.LostHistory != nil {
		return PrunePlan{}, fmt.Errorf("%w, so it is unknown what older backups need: a running cluster uploads it again", c.LostHistory)
	}
	if c.Partial() {
		return PrunePlan{}, errors.New("a prune needs the listing of the whole archive")
	}
	if err := c.LostError(); err != nil {
		return PrunePlan{}, err
	}
	p := PrunePlan{Keep: []string{}, Delete: []string{}, KeptBecause: map[string]string{}}
	first := c.oldestRetained(r, now)
	holds := c.holds(r, first, now)
	var pinned []Backup
	keepFrom := xlog.LSN(math.MaxUint64)
	if !slices.ContainsFunc(c.Backups, c.healthy) {
		keepFrom = 0
	}
	for i, b := range c.Backups {
		h, needed := holds[b.ID]
		switch {
		case b.Damage == nil && b.SystemID != c.WAL.Identity.SystemID:
			return PrunePlan{}, fmt.Errorf("backup %s has system identifier %d, so part of %w: give each cluster its own prefix before pruning", b.ID, b.SystemID, ErrOtherCluster)
		case !needed:
			p.Delete, p.Bytes = append(p.Delete, b.ID), p.Bytes+b.StoredSize
			continue
		case b.EndLSN == 0 && i > first: // unreadable, but an older backup keeps its WAL
		case !h.laterWAL && b.EndLSN != 0:
			pinned = append(pinned, b)
			if h.expired && !b.alone {
				p.alone = b.ID
			}
		default:
			keepFrom = min(keepFrom, b.BeginLSN)
		}
		p.Keep, p.KeptBecause[b.ID] = append(p.Keep, b.ID), h.reason
	}
	for _, b := range c.unfinished {
		if !slices.ContainsFunc(b.objects, func(o bucket.Object) bool { return now.Sub(o.Modified) < abandonedAfter }) {
			p.Delete, p.Bytes = append(p.Delete, b.ID), p.Bytes+b.StoredSize
		} else if first < len(c.Backups) && b.ID < c.Backups[first].ID {
			keepFrom = 0 // it may still be running, and began before every retained backup
			p.KeptBecause[b.ID] = "it may still be running, so all WAL stays until it ends or has been silent for a day"
		}
	}
	p.wal, p.settings = c.WAL.Index, keysOf(c.obsoleteSettings(keepFrom, pinned))
	firstTimeline := c.firstTimelineOf(p.Keep)
	p.obsolete = func(s xlog.Segment) bool {
		if keepFrom != 0 && s.Timeline < firstTimeline && s.Start > c.WAL.History.End(s.Timeline) { // given up, and no backup leads there
			return true
		}
		return s.End <= keepFrom && !slices.ContainsFunc(pinned, func(b Backup) bool { return s.End > b.BeginLSN && s.Start <= b.EndLSN })
	}
	for s := range p.segments() {
		p.Segments, p.Bytes = p.Segments+1, p.Bytes+p.wal.storedSize(s)
	}
	return p, nil
}

// firstTimelineOf returns the lowest timeline that these backups or the unfinished ones may need.
func (c *Catalog) firstTimelineOf(ids []string) xlog.Timeline {
	if len(c.unfinished) > 0 {
		return 0
	}
	first := c.Timeline()
	for _, b := range c.Backups {
		if slices.Contains(ids, b.ID) {
			first = min(first, b.Timeline) // 0 if it is unreadable
		}
	}
	return first
}

// hold is why a backup stays.
type hold struct {
	reason   string
	laterWAL bool // all of it stays too
	expired  bool // it is the last verified backup, and past VerifiedHold
}

// holds returns the backups that stay, with their ancestors. first is the index of oldestRetained.
func (c *Catalog) holds(r Retention, first int, now time.Time) map[string]hold {
	holds, verified := map[string]hold{}, c.lastVerified(r.Verified)
	for i, b := range c.Backups {
		var h hold
		switch undo := c.heldForUndo(b.ID, r, now); {
		case i >= first:
			h = hold{reason: c.retainedBecause(r, i, now), laterWAL: true}
		case undo != "":
			h = hold{reason: undo, laterWAL: true}
		case b.ID == r.InUse:
			h = hold{reason: "it is being verified", laterWAL: true}
		case b.Pin == PinFull:
			h = hold{reason: "it is pinned with all later WAL", laterWAL: true}
		case i == verified:
			h = c.holdOfVerified(i, now)
		case b.Pin != PinNone:
			h = hold{reason: "it is pinned"}
		default:
			continue
		}
		holds[b.ID] = h
		for _, l := range b.links {
			parent := holds[l.ID]
			parent.reason, parent.laterWAL = cmp.Or(parent.reason, b.ID+" builds on it"), parent.laterWAL || h.laterWAL
			holds[l.ID] = parent
		}
	}
	return holds
}

// retainedBecause explains a backup that is no older than oldestRetained.
func (c *Catalog) retainedBecause(r Retention, i int, now time.Time) string {
	b, newer := c.Backups[i], 0
	for _, n := range c.Backups[i+1:] {
		if c.counts(n) {
			newer++
		}
	}
	switch {
	case r.Backups <= 0 && r.Window <= 0:
		return "no retention is set"
	case r.Window > 0 && b.EndTime.After(now.Add(-r.Window)):
		return "it is within keep_for"
	case b.Incremental():
		return "it stays as long as its full backup"
	case !c.counts(b):
		return "it is damaged or in doubt, and too few sound backups are newer"
	case newer < r.Backups:
		return fmt.Sprintf("it is within keep, which is %d", r.Backups)
	}
	return "a restore to the start of keep_for needs it"
}

// holdOfVerified keeps the WAL after the last verified backup, because the newer ones may hold a
// damaged page. That has no limit while one of them is known or suspected to.
func (c *Catalog) holdOfVerified(i int, now time.Time) hold {
	const until = "it is the last verified backup, and stays until a newer one passes `holdfast backup verify`"
	b := c.Backups[i]
	end := b.EndTime.Add(archiveapi.VerifiedHold)
	switch {
	case b.alone:
	case slices.ContainsFunc(c.Backups[i+1:], func(n Backup) bool { return n.Doubt() != "" }):
		return hold{reason: until + "; all later WAL stays because a newer one is in doubt", laterWAL: true}
	case now.Before(end):
		return hold{reason: until + "; all later WAL stays until " + end.Format(time.DateOnly), laterWAL: true}
	}
	return hold{reason: until, expired: true}
}

// counts reports whether b counts towards the retention.
func (c *Catalog) counts(b Backup) bool { return !b.Incremental() && c.healthy(b) && b.Suspect == "" }

// segments yields the WAL to delete.
func (p PrunePlan) segments() iter.Seq[xlog.Segment] {
	return func(yield func(xlog.Segment) bool) {
		for s := range p.wal.except(func(run) bool { return false }) {
			if p.obsolete(s) && !yield(s) {
				return
			}
		}
	}
}

// Empty reports whether the plan deletes nothing.
func (p PrunePlan) Empty() bool { return len(p.Delete)+p.Segments+len(p.settings) == 0 }

// oldestRetained returns the index of the oldest full backup that r needs.
func (c *Catalog) oldestRetained(r Retention, now time.Time) int {
	if r.Backups <= 0 && r.Window <= 0 {
		return 0
	}
	count := 0
	for i, b := range slices.Backward(c.Backups) {
		if !c.counts(b) {
			continue
		}
		count++
		if count >= r.Backups && (r.Window <= 0 || !b.EndTime.After(now.Add(-r.Window))) {
			return i
		}
	}
	return 0
}

// lastVerified returns the index of the newest restorable backup that passed verification, or -1.
func (c *Catalog) lastVerified(elsewhere string) int {
	for i, b := range slices.Backward(c.Backups) {
		if (b.Verification != nil || b.ID == elsewhere) && c.healthy(b) && b.Suspect == "" {
			return i
		}
	}
	return -1
}

// Prune carries out a plan. Backups go before their parents and their WAL, so an
// interruption never leaves a backup that cannot be restored.
func (a *Archive) Prune(ctx context.Context, p PrunePlan) error {
	if len(p.Delete) > 0 && a.notePruned(ctx, p.Delete) != nil {
		defer func() { _ = a.notePruned(ctx, p.Delete) }() // a full store must still be pruned
	}
	for _, id := range slices.Backward(p.Delete) {
		if err := a.DeleteBackup(ctx, id); err != nil {
			return err
		}
	}
	if p.alone != "" { // or the deleted WAL would pass for a loss
		_, extras := backupDirs(p.alone)
		if err := a.putMarker(ctx, extras+aloneName); err != nil {
			return fmt.Errorf("record that the WAL after backup %s is pruned: %w", p.alone, err)
		}
	}
	var keys []string
	for s := range p.segments() {
		e, err := p.wal.resolve(ctx, s)
		if keys = append(keys, keysOf(e.objects)...); err == nil && len(keys) >= a.pageSize() {
			keys, err = nil, a.Bucket.Delete(ctx, keys...)
		}
		if err != nil {
			return err
		}
	}
	return a.Bucket.Delete(ctx, append(keys, p.settings...)...)
}

const (
	prunedKey = "holdfast/pruned.json"
	// keptPruned bounds the record, unless the last prune deleted more backups.
	keptPruned = 200
)

// pruned lets a primary tell a prune on another host from a loss.
type pruned struct {
	Backups []string `json:"backups"`
}

// Pruned returns the IDs of the backups that the latest prunes deleted.
func (a *Archive) Pruned(ctx context.Context) ([]string, error) {
	p, err := getJSON[pruned](ctx, a, prunedKey)
	if IsDamage(err) {
		return nil, nil
	}
	return p.Backups, err
}

// omitPruned takes the backups out of c that a prune has deleted since they were listed. Their
// missing files and WAL would pass for a loss.
func (a *Archive) omitPruned(ctx context.Context, c *Catalog) error {
	if len(c.Gaps()) == 0 && !slices.ContainsFunc(c.Backups, func(b Backup) bool { return b.Damage != nil }) {
		return nil
	}
	gone, err := a.PrunedSince(ctx, c.Backups)
	c.Backups = slices.DeleteFunc(slices.Clone(c.Backups), func(b Backup) bool { return slices.Contains(gone, b.ID) })
	return err
}

// PrunedSince returns the IDs of the listed backups that a prune has deleted meanwhile.
func (a *Archive) PrunedSince(ctx context.Context, listed []Backup) (gone []string, err error) {
	ids, err := a.Pruned(ctx)
	if err != nil {
		return nil, err
	}
	for _, b := range listed {
		if !slices.Contains(ids, b.ID) {
			continue
		}
		objects, err := a.listBackups(ctx, b.ID+"/", "") // the prune may have been interrupted
		if err == nil {
			_, err = a.loadBackup(ctx, b.ID, objects[b.ID])
		}
		if errors.Is(err, errUnfinished) {
			gone = append(gone, b.ID)
		} else if err != nil {
			return nil, err
		}
	}
	return gone, nil
}

func (a *Archive) notePruned(ctx context.Context, ids []string) error {
	earlier, err := a.Pruned(ctx)
	if err != nil {
		return err
	}
	earlier = slices.DeleteFunc(earlier, func(id string) bool { return slices.Contains(ids, id) })
	return putJSON(ctx, a, prunedKey, pruned{append(earlier[max(0, len(earlier)-keptPruned):], ids...)})
}
