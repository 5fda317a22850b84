package replicator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/filetree"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// filePatience is how long an upload of the databases waits for the files that were closed before it.
const filePatience = time.Second

// idleRecord is the time between two looks at the other files of a directory in which no database changes.
const idleRecord = 250 * time.Millisecond

// catalog says how much of a directory is in the bucket. A commit counts once an upload of the catalog names it.
type catalog struct {
	recordNow routine.Signal
	surveys   []survey // that wait for files, oldest first; only record uses them

	// A renewal takes mu, so nothing may use a file or the log while it holds mu.
	mu      sync.Mutex
	began   time.Time      // the epoch
	saved   []dbfile.Entry // in the local catalog, sorted by name; it is replaced, and never changed
	savedAt time.Time      // zero until it was saved in this epoch
	saveErr error
	cuts    []cut     // that the catalog's uploads do not cover yet, oldest first
	through time.Time // every earlier commit of every database is in the bucket
	idle    bool      // and there is no later one
	tree    filetree.Status
	files   replica.UnprotectedFiles
}

// cut says that the catalog, as saved at one time, has every commit before another.
type cut struct{ saved, through time.Time }

// survey is what the catalog could say at one time.
type survey struct {
	entries []dbfile.Entry
	// through is the time before which those cover every commit. It is zero until every database has a snapshot in this epoch.
	through time.Time
	idle    bool      // there is no later commit
	taken   time.Time // the first of those that wait for the same files
	noticed uint64    // every file that was closed before its commits is among so many changes
}

func (c *catalog) update(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

func (c *catalog) reset() {
	c.update(func() {
		c.began, c.savedAt, c.through = time.Now(), time.Time{}, time.Time{}
		c.surveys, c.cuts, c.saveErr, c.idle = nil, nil, nil, false
	})
}

// entries returns those that were saved last. The caller must not change them.
func (c *catalog) entries() (saved []dbfile.Entry) {
	c.update(func() { saved = c.saved })
	return saved
}

// entry returns the zero Entry for a name that has none.
func (c *catalog) entry(name string) dbfile.Entry { return dbfile.FindEntry(c.entries(), name) }

// isSaved reports whether the catalog may be uploaded: an epoch's first one must name only that epoch's streams.
func (c *catalog) isSaved() (saved bool) {
	c.update(func() { saved = !c.savedAt.IsZero() })
	return saved
}

// isUploaded reports whether the bucket has these entries, if it has the catalog's commits before a time.
func (c *catalog) isUploaded(entries []dbfile.Entry, uploaded time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Equal(entries, c.saved) && !c.savedAt.IsZero() && uploaded.After(c.savedAt)
}

// confirm records that the catalog's commits before a time are in the bucket. A coarse clock may give a later one the same time.
func (c *catalog) confirm(uploaded time.Time) {
	for ; len(c.cuts) > 0 && c.cuts[0].saved.Before(uploaded); c.cuts = c.cuts[1:] {
		c.through = timemath.Later(c.through, c.cuts[0].through)
	}
}

// extend records that the catalog as last saved has every commit before through.
func (c *catalog) extend(through time.Time) {
	if n := len(c.cuts); n > 0 && c.cuts[n-1].saved.Equal(c.savedAt) {
		c.cuts[n-1].through = through
	} else {
		c.cuts = append(c.cuts, cut{c.savedAt, through})
	}
	if len(c.cuts) > maxSamples { // leaving one out can only overstate the lag
		c.cuts = slices.Delete(c.cuts, 1, 2)
	}
}

// afterFiles queues a survey, and returns the last one that need not wait for files any longer.
func (c *catalog) afterFiles(next survey, stored uint64) survey {
	now := next.taken
	if n := len(c.surveys) - 1; n >= 0 && c.surveys[n].noticed == next.noticed {
		next.taken, c.surveys = c.surveys[n].taken, c.surveys[:n]
	}
	c.surveys = append(c.surveys, next)
	waits := func(s survey) bool { return s.noticed > stored && now.Sub(s.taken) < filePatience }
	for len(c.surveys) > 1 && !waits(c.surveys[1]) {
		c.surveys = c.surveys[1:]
	}
	if waits(c.surveys[0]) {
		return survey{entries: c.entries()}
	}
	return c.surveys[0]
}

// filesObstacle says what keeps files from the bucket, or is nil. One that is merely large is no obstacle.
func filesObstacle(status filetree.Status) error {
	switch {
	case status.Err != nil && (status.IsLate || status.Stored < status.Noticed || status.Backlog > 0):
		return status.Err
	case status.Backlog > 0:
		return fmt.Errorf("%d files of the directory are still being uploaded", status.Backlog)
	}
	return nil
}

// unprotected reads only memory. d may be nil.
func (d *directory) unprotected() (files replica.UnprotectedFiles) {
	if d != nil {
		d.catalog.update(func() { files = d.catalog.files })
	}
	return files
}

// reportFiles has a heartbeat sent when the first file is on its way, and when the last one has arrived.
func (d *directory) reportFiles() {
	files, before := replica.NewUnprotectedFiles(d.tree.Unprotected()), d.unprotected()
	d.catalog.update(func() { d.catalog.files = files })
	if (files.Late > 0) != (before.Late > 0) || len(files.Restless) != len(before.Restless) || len(files.Lacking) != len(before.Lacking) {
		d.set.Primary.Changed()
	}
}

// survey reads only memory.
func (d *directory) survey(now time.Time) survey {
	saved := d.catalog.entries()
	d.mu.Lock()
	defer d.mu.Unlock()
	for name := range d.waiting {
		if dbfile.FindEntry(saved, name).Name != "" {
			return survey{}
		}
	}
	result := survey{entries: make([]dbfile.Entry, 0, len(d.members)), through: now, idle: true}
	for _, m := range d.members {
		e, isIdle := m.survey(dbfile.FindEntry(saved, m.replicator.name), d.entry.Epoch.Number)
		if e.Name != "" {
			result.entries = append(result.entries, e)
		}
		result.idle = result.idle && isIdle
		if m.through.Before(result.through) {
			result.through = m.through
		}
	}
	present := len(result.entries)
	for _, e := range saved {
		if _, found := findMember(d.members, e.Name); found {
			continue
		}
		name, wasRenamed := d.renamed[e.Name]
		awaitsNewName := wasRenamed && dbfile.FindEntry(result.entries[:present], name).Name == ""
		if awaitsNewName || d.fault != nil { // whatever took one database may have taken the others that are gone
			result.entries = append(result.entries, e)
		}
	}
	slices.SortFunc(result.entries, func(a, b dbfile.Entry) int { return cmp.Compare(a.Name, b.Name) })
	return result
}

// survey returns the entry that should follow the saved one, and updates m.through. The caller holds directory.mu.
func (m *member) survey(saved dbfile.Entry, epoch uint64) (e dbfile.Entry, isIdle bool) {
	r := m.replicator
	s := r.stream.Load()
	if s.epoch != epoch {
		return saved, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	e, txid := saved, s.remote.count.ReadBack
	if txid > 0 && (e.Stream != s.id.Number || txid > e.TXID) {
		e = dbfile.Entry{Name: r.name, Epoch: epoch, Stream: s.id.Number, TXID: txid, WAL: s.tracker.uploaded, Revision: r.db.Revision(), Checkpoint: s.local.checkpointed}
	}
	m.through = timemath.Later(m.through, s.through())
	return e, len(s.tracker.pending) == 0 && txid > 0
}

// recordSoon follows a change that the catalog may have to record. d may be nil.
func (d *directory) recordSoon() {
	if d != nil {
		d.catalog.recordNow.Send()
	}
}

// keepRecording is quicker while a caller waits for an upload.
func (d *directory) keepRecording(ctx context.Context) {
	for ctx.Err() == nil {
		isIdle := d.record()
		switch {
		case d.set.urgent.Load() > 0:
			wait.Sleep(ctx, syncPoll)
		case wait.Sleep(ctx, samplePeriod) && isIdle:
			d.catalog.recordNow.Await(ctx, idleRecord)
		}
	}
}

// record saves the catalog when databases have moved on, and has it uploaded. It reports whether the bucket has everything.
func (d *directory) record() (isIdle bool) {
	set, c, now := d.set, &d.catalog, time.Now()
	set.watcher.catchUp()
	root := set.root.stream.Load()
	uploaded := root.replicatedThrough()
	latest := d.survey(now)
	tree := d.tree.Status() // afterwards, so that it has every file that was closed before those commits
	latest.noticed, latest.taken = tree.Noticed, now
	ready := c.afterFiles(latest, tree.Stored)

	isUrgent := set.urgent.Load() > 0
	journal := d.tree.Update(ready.through)
	d.reportFiles()
	var changed, isRested bool
	c.update(func() {
		changed = c.savedAt.IsZero() || !slices.Equal(ready.entries, c.saved) || !journal.IsEmpty()
		isRested = now.Sub(c.savedAt) >= min(set.Host.Interval/2, time.Second)
	})
	isDue := isRested || isUrgent || set.Primary.IsStopping()
	if changed && isDue && !ready.through.IsZero() {
		changed = d.save(ready.entries, journal) != nil
		root.uploadNow.Send()
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if !changed && !ready.through.IsZero() {
		c.extend(ready.through)
	}
	isFirst := c.through.IsZero()
	c.confirm(uploaded)
	if isFirst && !c.through.IsZero() {
		set.Primary.Changed()
	}
	hasAllFiles := tree.Stored == tree.Noticed && !journal.IsPartial
	c.tree, c.idle = tree, latest.idle && hasAllFiles && !changed && len(c.cuts) == 0
	return c.idle
}

func (d *directory) save(entries []dbfile.Entry, journal filetree.Update) error {
	c := &d.catalog
	before := c.entries()
	err := d.set.root.db.SaveCatalog(before, entries, journal.JournalUpdate)
	if err == nil {
		d.tree.Saved(journal)
	}
	c.update(func() {
		c.saveErr = err
		if err == nil {
			c.saved, c.savedAt = entries, time.Now()
		}
	})
	if len(entries) < len(before) { // the scan releases the name
		d.scanNow.Send()
	}
	return err
}

// amend turns the catalog's status into the directory's. A new database counts in the lag, but does not end readiness.
func (d *directory) amend(status *Status, now time.Time) {
	c, maxLag := &d.catalog, d.set.Host.MaxLag
	var cause, unreplicated error
	status.Lag = 0
	c.update(func() {
		status.Through, status.Moved = c.through, timemath.Later(status.Moved, c.tree.Moved)
		status.Ready = status.Ready && !c.through.IsZero()
		cause, unreplicated = cmp.Or(c.saveErr, filesObstacle(c.tree)), c.tree.Unreplicated
		isStuck := c.tree.Err != nil && now.Sub(timemath.Later(c.began, c.tree.Worked)) > maxLag
		if c.tree.Backlog > 0 && now.Sub(c.began) > maxLag || isStuck && filesObstacle(c.tree) != nil {
			unreplicated = filesObstacle(c.tree)
		}
		if !c.idle || now.Sub(c.through) > time.Second {
			status.Lag = now.Sub(cmp.Or(c.through, c.began))
		}
	})
	for name, file := range d.waitingFiles() {
		obstacle := fmt.Errorf("%s is not replicated: %w", name, file.cause)
		if file.isStuck() || c.entry(name).Name != "" {
			status.Ready = false
		}
		if errors.Is(file.cause, errTooMany) {
			unreplicated = obstacle
		}
		if waited := now.Sub(file.since); waited >= status.Lag || cause == nil {
			status.Lag, cause = max(status.Lag, waited), obstacle
		}
	}
	hasLargeChange, lagging := d.amendByMembers(status, now)
	awaitsLargeChange := hasLargeChange && lagging == nil && cause == nil
	switch isLate := status.Lag > maxLag && !awaitsLargeChange; {
	case isLate && lagging != nil:
		status.Alarms = slices.DeleteFunc(status.Alarms, func(a replica.Alarm) bool { return a.Name == alarm.SQLiteLag })
		status.Alarms.Raise(alarm.SQLiteLag, lagging)
	case status.Alarms.Has(alarm.SQLiteLag):
	case isLate:
		status.Alarms.Raise(alarm.SQLiteLag, lagError(status.Lag, cause))
	case unreplicated != nil:
		status.Alarms.Raise(alarm.SQLiteLag, unreplicated)
	}
}

// amendByMembers adds the first alarm of each kind, apart from that about the lag, which it returns.
func (d *directory) amendByMembers(status *Status, now time.Time) (hasLargeChange bool, lagging error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, m := range d.members {
		own := m.replicator.stream.Load().status(now)
		status.Ready = status.Ready && (own.Ready || m.isNew)
		status.Moved = timemath.Later(status.Moved, own.Moved)
		hasLargeChange = hasLargeChange || own.largeChange
		for _, a := range own.Alarms {
			cause := fmt.Errorf("%s: %s", m.replicator.name, a.Message)
			if a.Name == alarm.SQLiteLag {
				lagging = cause
			} else if !status.Alarms.Has(a.Name) {
				status.Alarms.Raise(a.Name, cause)
			}
		}
	}
	return hasLargeChange, lagging
}

// describe lists the databases for a heartbeat, whose size it bounds. d may be nil.
func (d *directory) describe() (all []replica.Stream) {
	const mostVerified, mostVerifiedEach = 2000, 32
	if d == nil {
		return nil
	}
	entries := d.catalog.entries()
	for _, e := range entries {
		described := replica.Stream{Name: e.Name, Epoch: e.Epoch, Number: e.Stream, TXID: e.TXID}
		if m := d.named(e.Name); m != nil && m.replicator.stream.Load().id.Number == e.Stream {
			verified := m.replicator.stream.Load().verified()
			described.Verified = verified[:min(len(verified), mostVerifiedEach, mostVerified/len(entries))]
		}
		all = append(all, described)
	}
	return all
}
