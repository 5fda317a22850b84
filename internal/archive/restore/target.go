package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// ErrUnreachable means that the archive is intact but does not contain the target.
var ErrUnreachable = errors.New("cannot restore")

// stopAt returns where replay must end if r is the target, and otherwise 0.
func stopAt(t archiveapi.Target, r xlog.Record) xlog.LSN {
	at, commit := r.CommitTime()
	switch {
	case commit && !t.Time.IsZero() && at.After(t.Time), t.BeforeXID != 0 && r.Commits(t.BeforeXID):
		return r.Start
	case t.Name != "" && r.RestorePoint() == t.Name:
		return r.End
	}
	return 0
}

// plan is a base backup and the position at which its replay ends.
type plan struct {
	backup archive.Backup
	stop   xlog.LSN
	newest archive.Backup // the one that would need the least replay
}

// planner turns every kind of target into an LSN before anything is written.
type planner struct {
	Options
	catalog *archive.Catalog
	backups []archive.Backup // the candidates, newest first
}

func makePlan(ctx context.Context, c *archive.Catalog, o Options) (plan, error) {
	p := planner{Options: o, catalog: c}
	err := p.findCandidates()
	stop := cmp.Or(o.Target.LSN, c.WAL.End)
	switch {
	case err != nil:
	case mutation.RestoreStopsAtBackup.Active():
		stop = p.backups[0].EndLSN
	case !o.Target.Time.IsZero():
		stop, err = p.locateTime(ctx)
	case o.Target.Name != "" || o.Target.BeforeXID != 0:
		stop, err = p.locateRecord(ctx)
	}
	if mutation.RestorePassesLostTarget.Active() && errors.Is(err, ErrUnreachable) {
		stop, err = c.WAL.End, nil
	}
	if err != nil {
		return plan{}, err
	}
	i := slices.IndexFunc(p.backups, func(b archive.Backup) bool { return b.EndLSN <= stop })
	if stop > c.WAL.End {
		return plan{}, p.unreachable(tooLate)
	} else if i < 0 {
		return plan{}, p.unreachable(p.tooEarly())
	}
	b := p.backups[i]
	older := p.backups[i+1:]
	sound := slices.IndexFunc(older, func(x archive.Backup) bool {
		end, _ := c.WAL.Reach(x.BeginLSN)
		return x.Doubt() == "" && x.Damage == nil && end >= stop
	})
	switch {
	case sound >= 0 && b.Doubt() != "": // more replay is better than a damaged page
		b = older[sound]
	case b.Damage != nil:
		return plan{}, damagedBackup(b)
	}
	if gaps := c.WAL.Gaps(b.BeginLSN); len(gaps) > 0 && gaps[0].Start < stop {
		return plan{}, p.gapError(b, gaps[0])
	}
	return plan{b, stop, p.backups[i]}, nil
}

func (p *planner) findCandidates() error {
	c, all := p.catalog, p.catalog.Backups
	if p.Backup != "" {
		b, err := c.Backup(p.Backup)
		if err != nil {
			return err
		}
		all = []archive.Backup{b}
	}
	if len(all) == 0 {
		return errNoBackups
	}
	newest := all[len(all)-1]
	for _, b := range slices.Backward(all) {
		if c.OnTimeline(b) {
			p.backups = append(p.backups, b)
		}
	}
	switch {
	case newest.Damage != nil && newest.EndLSN == 0:
		return damagedBackup(newest)
	case len(p.backups) == 0 && c.LostHistory != nil:
		return fmt.Errorf("%w, and backup %s needs it", c.LostHistory, newest.ID)
	case len(p.backups) == 0:
		return fmt.Errorf("%w precedes timeline %d: to restore the timeline of backup %s, add --timeline %d", archive.ErrNoBackup, c.Timeline(), newest.ID, newest.EndTimeline)
	case p.Timeline == 0 && !c.OnTimeline(newest) && !c.WAL.WrittenByHoldfast():
		return fmt.Errorf("%w without --timeline: timeline %d forked before the newest backup, which is on timeline %d", ErrUnreachable, c.Timeline(), newest.EndTimeline)
	}
	return nil
}

var errNoBackups = fmt.Errorf("%w in the archive yet: take one with `holdfast backup create`", archive.ErrNoBackup)

const tooLate = "the archive ends earlier (omit the target to restore the latest commit)"

func (p *planner) tooEarly() string {
	return "that is before the end of backup " + p.backups[len(p.backups)-1].ID
}

func (p *planner) unreachable(why string) error {
	zone := time.Local
	if !p.Target.Time.IsZero() {
		zone = p.Target.Time.Location()
	}
	for _, r := range p.catalog.Ranges() {
		why += "\nRestorable: " + r.Format(zone)
	}
	for _, r := range p.catalog.Undoable() {
		why += fmt.Sprintf("\nA rollback gave up commits until %s: to search them, add --timeline %d", r.Reach(), r.Timeline)
	}
	return fmt.Errorf("%w to %s: %s", ErrUnreachable, p.Target, why)
}

func (p *planner) gapError(b archive.Backup, g archive.Gap) error {
	switch {
	case g.Start < b.EndLSN:
		return fmt.Errorf("%w, and backup %s needs it; choose another backup with --backup", g.Damage(), b.ID)
	case (g.Recorded || b.StandsAlone()) && p.Target != archiveapi.Target{}:
		return p.unreachable("the archive has no WAL there")
	}
	return fmt.Errorf("%w; to restore up to the gap, add --to-lsn %s", g.Damage(), g.Start)
}

func (p *planner) locateTime(ctx context.Context) (stop xlog.LSN, err error) {
	w, target := p.catalog.WAL, p.Target.Time
	i := slices.IndexFunc(p.backups, func(b archive.Backup) bool { return !b.EndTime.After(target) })
	if i < 0 {
		return 0, p.unreachable(p.tooEarly())
	}
	b := p.backups[i]
	end, _ := w.Reach(b.BeginLSN)
	var lastCommit time.Time
	drops := dropTracker{backup: b}
	start, err := w.SeekTime(ctx, b.BeginLSN, target)
	if err != nil {
		return 0, err
	}
	err = p.scan(ctx, min(start, end), end, func(r xlog.Record) bool {
		if t, ok := r.CommitTime(); ok && t.After(lastCommit) {
			lastCommit = t
		}
		stop = drops.stopAt(p.Target, r)
		return stop == 0
	})
	// Only a later commit proves that the archive has every commit up to the target.
	switch gaps := w.Gaps(b.BeginLSN); {
	case err != nil || stop != 0:
		return stop, err
	case target.Equal(lastCommit) || target.Equal(b.EndTime):
		return end, nil
	case target.After(time.Now()):
		return 0, p.unreachable("that time is in the future (check the date and the time zone)")
	case len(gaps) > 0:
		return 0, p.gapError(b, gaps[0])
	}
	return 0, p.unreachable("the archive has no commit after that time (omit the target to restore the latest commit; if the cluster is running, retry in a minute)")
}

// locateRecord searches the WAL after each backup, newest first.
func (p *planner) locateRecord(ctx context.Context) (stop xlog.LSN, err error) {
	w := p.catalog.WAL
	limit := w.End
	var gapErr error
	for _, b := range p.backups {
		end, _ := w.Reach(b.BeginLSN)
		drops := dropTracker{backup: b}
		err := p.scan(ctx, b.BeginLSN, min(end, limit), func(r xlog.Record) bool {
			stop = cmp.Or(drops.stopAt(p.Target, r), stop)
			return stop == 0 || p.Target.Name != "" // a name may be used again
		})
		if err != nil || stop != 0 {
			return stop, err
		}
		if end < limit && end < w.End && gapErr == nil {
			gapErr = p.gapError(b, w.Gaps(b.BeginLSN)[0])
		}
		limit = b.BeginLSN
	}
	if archive.IsDamage(gapErr) {
		return 0, gapErr
	} else if p.Target.Name != "" {
		return 0, p.unreachable("the archived WAL has no restore point with that name")
	}
	return 0, p.unreachable("the archived WAL has no commit of that transaction")
}

// scan visits the records from the page of start to end, until visit returns false.
func (p *planner) scan(ctx context.Context, start, end xlog.LSN, visit func(xlog.Record) bool) error {
	if start >= end {
		return nil
	}
	more := true
	decoder := newDecoder(p.catalog.WAL, start)
	return p.catalog.WAL.Walk(ctx, start, end, func(s xlog.Segment, data []byte) error {
		p.Progress.Report("finding the target", int64(min(s.End, end)-start), 0)
		if err := decoder.decode(s, data, func(r xlog.Record) { more = more && visit(r) }); more {
			return err
		}
		return fs.SkipAll
	})
}

// decoder scans consecutive segments and blames errors on their objects.
type decoder struct {
	stream  *archive.Stream
	scanner *wal.Scanner
}

func newDecoder(w *archive.Stream, start xlog.LSN) decoder {
	s := w.Segment(start)
	return decoder{w, wal.NewScanner(start.Floor(wal.PageSize), s.Size())}
}

func (d decoder) decode(s xlog.Segment, data []byte, visit func(xlog.Record)) error {
	if err := d.scanner.Scan(data[d.scanner.Position()-s.Start:], func(r wal.Record) { visit(xlog.Record{Record: r}) }); err != nil {
		return archive.Corrupt(d.stream.Key(d.scanner.Position()), err)
	}
	return nil
}
