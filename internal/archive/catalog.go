package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
)

// Catalog is a snapshot of an archive: its backups and its WAL along one timeline.
type Catalog struct {
	Backups []Backup // oldest first
	WAL     *Stream
	// LostHistory is set if the timeline's history file is missing or corrupt. The catalog then
	// knows only the backups that began on that timeline.
	LostHistory *DamageError
	// Lost has the ends of the timelines whose last commits the cluster went on without.
	Lost []archiveapi.Tip

	lost       []bucket.Object
	unfinished []Backup
	settings   []Settings
}

// Load lists the whole archive along a timeline; 0 is the latest that has WAL. It
// needs no private key. It costs two requests per 840 segments, up to four
// per backup, and one per timeline. LoadFrom and Tracker cost less.
func (a *Archive) Load(ctx context.Context, timeline xlog.Timeline) (*Catalog, error) {
	id, err := a.requireIdentity(ctx)
	if err != nil {
		return nil, err
	}
	c := &Catalog{}
	if c.Backups, c.unfinished, err = a.loadBackups(ctx, ""); err != nil {
		return nil, err
	}
	c.Backups = linkAll(c.Backups, nil)
	x, err := a.ListWAL(ctx, id, xlog.Segment{})
	if err != nil {
		return nil, err
	}
	return a.complete(ctx, c, x, timeline)
}

// Start selects the newest backup that meets every condition which is not zero.
type Start struct {
	Backup   string        // the ID
	Timeline xlog.Timeline // to follow, as for Load
	Time     time.Time     // by which the backup ends
	LSN      xlog.LSN      // likewise
}

func (s Start) accepts(b Backup) bool {
	return (s.Backup == "" || b.ID == s.Backup) && (s.Timeline == 0 || b.EndTimeline <= s.Timeline) &&
		(s.Time.IsZero() || !b.EndTime.After(s.Time)) && (s.LSN == 0 || b.EndLSN <= s.LSN)
}

// LoadFrom lists one backup, and the backups and WAL after it, so its cost does not depend on the
// archive's age. If there is no such backup, or it does not precede the timeline, it is Load.
func (a *Archive) LoadFrom(ctx context.Context, s Start) (*Catalog, error) {
	id, err := a.requireIdentity(ctx)
	if err != nil {
		return nil, err
	}
	var later []Backup
	b, listed, err := a.findBackup(ctx, s.Backup, func(b Backup) bool { later = append(later, b); return s.accepts(b) })
	if errors.Is(err, ErrNoBackup) || err == nil && b.EndLSN == 0 {
		return a.Load(ctx, s.Timeline)
	} else if err != nil {
		return nil, err
	}
	ancestors, err := a.loadAncestors(ctx, later, listed, later)
	if err != nil {
		return nil, err
	}
	x, err := a.ListWAL(ctx, id, wal.SegmentAt(b.Timeline, b.BeginLSN, id.segmentSize()))
	if err != nil {
		return nil, err
	}
	if x.LatestTimeline() >= b.EndTimeline {
		slices.Reverse(later)
		if c, err := a.complete(ctx, &Catalog{Backups: linkAll(later, ancestors)}, x, s.Timeline); err != nil || c.OnTimeline(b) {
			return c, err
		}
	}
	return a.Load(ctx, s.Timeline)
}

// Partial reports whether the catalog may lack older backups and WAL.
func (c *Catalog) Partial() bool { return c.WAL.from.End != 0 && !c.WAL.skipsPruned }

// complete adds the WAL and the other objects to a catalog that has its backups.
func (a *Archive) complete(ctx context.Context, c *Catalog, x *Index, timeline xlog.Timeline) (_ *Catalog, err error) {
	if err := x.addPartial(ctx); err != nil {
		return nil, err
	}
	timeline = cmp.Or(timeline, x.LatestTimeline())
	c.WAL, err = x.follow(ctx, timeline)
	if slices.ContainsFunc(c.Backups, func(b Backup) bool { return b.Timeline == timeline }) && errors.As(err, &c.LostHistory) {
		c.WAL, err = x.Stream(standInHistory(timeline, x.Identity.segmentSize())), nil
	}
	if err != nil {
		return nil, err
	}
	c.WAL.inherits = true
	var lists errgroup.Group
	lists.Go(func() (err error) {
		c.settings, err = a.listSettings(ctx)
		return err
	})
	lists.Go(func() (err error) {
		c.lost, err = a.Bucket.List(ctx, lostDir, "")
		return err
	})
	if err := lists.Wait(); err != nil {
		return nil, err
	}
	c.Lost = parseLost(c.lost)
	for _, b := range c.Backups {
		if c.OnTimeline(b) && b.Files[0].SHA256 != "" { // holdfast finishes a backup only after its WAL
			c.WAL.End = max(c.WAL.End, b.EndLSN)
		}
	}
	return c, a.omitPruned(ctx, c)
}

func (x *Index) follow(ctx context.Context, t xlog.Timeline) (*Stream, error) {
	latest := x.LatestTimeline()
	if t > latest {
		return nil, fmt.Errorf("%w on timeline %d: the archive's latest timeline is %d", ErrNoBackup, t, latest)
	}
	h, err := x.archive.ReadHistory(ctx, t)
	if err != nil {
		return nil, err
	}
	w := x.Stream(h)
	if t == latest {
		return w, nil
	}
	// The end of an old timeline may survive only in its child's first segment.
	if h, err = x.archive.ReadHistory(ctx, latest); err != nil && !IsDamage(err) {
		return nil, err
	}
	if h.End(t) >= max(w.End, 1) {
		w = x.Stream(h)
		w.End = h.End(t)
	}
	return w, nil
}

// Backup returns the backup with this ID.
func (c *Catalog) Backup(id string) (Backup, error) {
	if i, found := slices.BinarySearchFunc(c.Backups, id, compareID); found {
		return c.Backups[i], nil
	}
	return Backup{}, unknownBackup(id)
}

func unknownBackup(id string) error {
	return fmt.Errorf("%w with ID %q: `holdfast backup list` shows the IDs", ErrNoBackup, id)
}

// Backup returns one backup without its ancestors, and lists no WAL.
func (a *Archive) Backup(ctx context.Context, id string) (Backup, error) {
	if _, err := a.requireIdentity(ctx); err != nil {
		return Backup{}, err
	}
	b, _, err := a.findBackup(ctx, id, func(b Backup) bool { return b.ID == id })
	if errors.Is(err, ErrNoBackup) {
		err = unknownBackup(id)
	}
	return b, err
}

// OnTimeline reports whether b is a backup of this database that precedes the
// catalog's timeline.
func (c *Catalog) OnTimeline(b Backup) bool {
	return len(b.Files) > 0 && b.SystemID == c.WAL.Identity.SystemID && b.On(c.WAL.History.Before(c.WAL.End))
}

// Timeline is the timeline that the catalog follows.
func (c *Catalog) Timeline() xlog.Timeline { return c.WAL.History.Before(c.WAL.End).Timeline() }

// Restorable reports whether the listing shows all that b needs to become consistent.
func (c *Catalog) Restorable(b Backup) bool {
	if b.Damage != nil || !c.OnTimeline(b) {
		return false
	}
	end, _ := c.WAL.Reach(b.BeginLSN)
	return end >= b.EndLSN
}

func (c *Catalog) healthy(b Backup) bool {
	return c.Restorable(b) && (b.Verification == nil || b.Verification.OK)
}

// NeedsBackup reports whether the backup that a restore would choose does not lead
// to the end of the WAL: at first, after a gap, damage or a failed verification,
// or after a failover that abandoned the backups' timeline.
func (c *Catalog) NeedsBackup() bool {
	for i, b := range slices.Backward(c.Backups) {
		if c.OnTimeline(b) || b.Damage != nil && b.EndLSN == 0 && i == len(c.Backups)-1 {
			return !c.healthy(b) || len(c.WAL.Gaps(b.BeginLSN)) > 0
		}
	}
	return true
}

// Range is a span in which every point can be restored.
type Range struct {
	From    time.Time `json:"from"`
	To      time.Time `json:"to"`
	FromLSN xlog.LSN  `json:"from_lsn"`
	ToLSN   xlog.LSN  `json:"to_lsn"`
}

// Format prints the range in a time zone, rounded inwards.
func (r Range) Format(zone *time.Location) string {
	from := r.From.Add(time.Millisecond - 1)
	return fmt.Sprintf("%s to %s (LSN %s to %s)", from.In(zone).Format(archiveapi.TimeFormat), timemath.Later(from, r.To).In(zone).Format(archiveapi.TimeFormat), r.FromLSN, r.ToLSN)
}

// Ranges returns the restorable ranges, oldest first.
func (c *Catalog) Ranges() []Range {
	ranges := []Range{}
	for _, b := range c.Backups {
		if !c.Restorable(b) {
			continue
		}
		end, until := c.WAL.Reach(b.BeginLSN)
		if n := len(ranges); n == 0 || ranges[n-1].ToLSN != end {
			ranges = append(ranges, Range{From: b.EndTime, FromLSN: b.EndLSN, ToLSN: end})
		}
		ranges[len(ranges)-1].To = timemath.Later(until, b.EndTime)
	}
	return ranges
}

// Gaps returns the gaps in the WAL that retention keeps.
func (c *Catalog) Gaps() []Gap {
	for _, b := range c.Backups {
		if c.OnTimeline(b) && !c.standsAlone(b) {
			return c.WAL.Gaps(b.BeginLSN)
		}
	}
	return nil
}

// standsAlone reports whether retention may have deleted the WAL after b.
func (c *Catalog) standsAlone(b Backup) bool {
	return b.ID != c.Backups[len(c.Backups)-1].ID && slices.ContainsFunc(c.Backups, func(p Backup) bool { return p.StandsAlone() && p.needs(b.ID) })
}

// StandsAlone reports whether b is kept with only the WAL that makes it consistent.
func (b Backup) StandsAlone() bool { return b.Pin == PinStandalone || b.alone }
