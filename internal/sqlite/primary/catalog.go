package primary

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/filetree"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// progress says how much of a directory is in the bucket. A commit counts once an upload of the catalog names it.
type progress struct {
	began     time.Time
	saved     []dbfile.Entry // in the local catalog
	savedAt   time.Time      // zero until this run has saved it
	cuts      []cut          // that the catalog's uploads do not cover yet, oldest first
	through   time.Time      // every earlier commit of every database is in the bucket
	idle      bool           // and there is no later one
	saveErr   error
	misplaced error // a database is not at its path, and may come back

	surveys []survey // that wait for files, oldest first
	tree    filetree.Status
}

// cut says that the catalog, as saved at one time, has every commit before another.
type cut struct{ saved, through time.Time }

// confirm records that the catalog's commits before a time are in the bucket. A coarse clock may give a later one the same time.
func (p *progress) confirm(uploaded time.Time) {
	for ; len(p.cuts) > 0 && p.cuts[0].saved.Before(uploaded); p.cuts = p.cuts[1:] {
		p.through = routine.Later(p.through, p.cuts[0].through)
	}
}

// extend records that the catalog as last saved has every commit before through.
func (p *progress) extend(through time.Time) {
	if n := len(p.cuts); n > 0 && p.cuts[n-1].saved.Equal(p.savedAt) {
		p.cuts[n-1].through = through
	} else {
		p.cuts = append(p.cuts, cut{p.savedAt, through})
	}
	if len(p.cuts) > maxSamples { // leaving one out can only overstate the lag
		p.cuts = slices.Delete(p.cuts, 1, 2)
	}
}

// survey returns the entries that the catalog should have, and the time before which they cover every commit.
// That is zero until every database has a snapshot in this epoch. The caller holds s.mu.
func (s *fileSet) survey(now time.Time) (entries []dbfile.Entry, through time.Time, idle bool) {
	through, idle = now, true
	known := map[string]dbfile.Entry{}
	for _, e := range s.saved {
		known[e.Name] = e
		if s.waiting[e.Name].cause != nil {
			return nil, time.Time{}, false
		}
	}
	for _, name := range slices.Sorted(maps.Keys(s.members)) {
		f, e := s.members[name], known[name]
		m := f.current.Load()
		m.update(func() {
			if m.txid > 0 && (e.Stream != m.Epoch.Number || m.txid > e.TXID) {
				e = dbfile.Entry{Name: name, Epoch: s.monitor.Epoch.Number, Stream: m.Epoch.Number, TXID: m.txid, WAL: m.tracker.uploaded, Revision: f.DB.Revision(), Checkpoint: m.checkpointed}
			}
			f.through, idle = routine.Later(f.through, m.tracker.through), idle && len(m.tracker.pending) == 0 && m.txid > 0
		})
		if e.Name != "" {
			entries = append(entries, e)
		}
		if f.through.Before(through) {
			through = f.through
		}
	}
	if s.fault != nil { // whatever took one database may have taken the others that are gone
		for _, e := range s.saved {
			if s.members[e.Name] == nil {
				entries = append(entries, e)
			}
		}
		slices.SortFunc(entries, func(a, b dbfile.Entry) int { return cmp.Compare(a.Name, b.Name) })
	}
	return entries, through, idle
}

// keepRecording is quicker while a caller waits for an upload.
func (s *fileSet) keepRecording(ctx context.Context) {
	for pause := samplePeriod; wait.Sleep(ctx, pause); {
		s.record()
		pause = samplePeriod
		if s.monitor.urgent.Load() > 0 {
			pause = syncPoll
		}
	}
}

// withStreams returns m, and the monitors of a directory's databases.
func (m *Monitor) withStreams() []*Monitor {
	all := []*Monitor{m}
	for _, f := range m.files.list() {
		all = append(all, f.current.Load())
	}
	return all
}

// record saves the catalog when databases have moved on, and has it uploaded.
func (s *fileSet) record() {
	m, now := s.monitor, time.Now()
	var uploaded, through time.Time
	var entries []dbfile.Entry
	var awaited, idle, changed, due bool
	m.update(func() { uploaded, awaited = m.tracker.through, m.state != replica.Running || m.urgent.Load() > 0 })
	s.update(func() { entries, through, idle = s.survey(now) })
	tree := m.p.tree.Status() // afterwards, so that it has every file that was closed before those commits
	s.update(func() {
		ready := s.afterFiles(survey{entries, through, tree.Noticed}, tree.Stored)
		entries, through, s.tree = ready.entries, ready.through, tree
	})
	deletedBefore := through.Add(-deleteAfter) // what deletes the files may be about to delete the databases too
	if m.urgent.Load() > 0 {
		deletedBefore = through
	}
	journal := m.p.tree.Update(deletedBefore)
	idle = idle && tree.Stored == tree.Noticed && !journal.IsPartial
	s.update(func() {
		changed = s.savedAt.IsZero() || !slices.Equal(entries, s.saved) || !journal.IsEmpty()
		readable := s.fault == nil || errors.Is(s.fault, dbfile.ErrReplaced)
		due = changed && !through.IsZero() && readable && (awaited || now.Sub(s.savedAt) >= min(m.p.Interval/2, time.Second))
	})
	var err error
	if due {
		err = m.p.DB.SaveCatalog(entries, journal.JournalUpdate)
		defer m.UploadNow.Send()
	}
	if due && err == nil {
		m.p.tree.Saved(journal)
	}
	s.update(func() {
		if due {
			s.saveErr = err
			if err == nil {
				s.saved, s.savedAt, changed = entries, time.Now(), false
			}
		}
		if !changed && !through.IsZero() {
			s.extend(through)
		}
		first := s.through.IsZero()
		s.confirm(uploaded)
		if first && !s.through.IsZero() {
			m.beatNow.Send()
		}
		s.idle = idle && !changed && len(s.cuts) == 0
	})
}

// recorded reports whether the catalog may be uploaded: an epoch's first one must name only that epoch's streams.
func (s *fileSet) recorded() (ok bool) {
	if s == nil {
		return true
	}
	s.update(func() { ok = !s.savedAt.IsZero() })
	return ok
}

// hasLastCommits reports whether the end of the WAL has been read back. For a catalog, that must name the end of each database's WAL.
func (m *Monitor) hasLastCommits() bool {
	for _, f := range m.files.list() {
		wal, err := f.DB.WAL()
		var named bool
		m.files.update(func() {
			named = slices.ContainsFunc(m.files.saved, func(e dbfile.Entry) bool { return e.Name == f.name && e.WAL.Includes(wal) })
		})
		if err != nil || !named {
			return false
		}
	}
	var uploaded dbfile.WALPosition
	m.update(func() { uploaded = m.tracker.uploaded })
	wal, err := m.p.DB.WAL()
	return err == nil && uploaded.Includes(wal)
}

// replicatedThrough returns the time before which every commit is in the bucket, and when a transfer last made progress.
func (m *Monitor) replicatedThrough() (through, moved time.Time) {
	m.update(func() { through, moved = m.tracker.through, m.moved })
	if s := m.files; s != nil {
		s.update(func() { through, moved = s.through, routine.Later(moved, s.tree.Moved) })
	}
	for _, f := range m.files.list() {
		_, last := f.current.Load().replicatedThrough()
		moved = routine.Later(moved, last)
	}
	return through, moved
}

// amend turns the catalog's health into the directory's.
func (s *fileSet) amend(h *health.Health, now time.Time) {
	if s == nil {
		return
	}
	var lag time.Duration
	var cause, unreplicated error
	s.update(func() {
		h.Ready, cause = h.Ready && !s.through.IsZero(), cmp.Or(s.saveErr, s.filesObstacle())
		unreplicated = s.tree.Unreplicated
		if s.tree.Backlog > 0 && now.Sub(s.began) > s.monitor.p.MaxLag {
			unreplicated = s.filesObstacle()
		}
		if !s.idle || now.Sub(s.through) > time.Second {
			lag = now.Sub(cmp.Or(s.through, s.began))
		}
		for name, file := range s.waiting {
			h.Ready = false
			if waited := now.Sub(file.since); waited >= lag || cause == nil {
				lag, cause = max(lag, waited), fmt.Errorf("%s is not replicated: %w", name, file.cause)
			}
		}
	})
	var lagging string
	var hasLargeChange bool
	for _, f := range s.list() {
		member := f.current.Load()
		member.update(func() { hasLargeChange = hasLargeChange || member.tracker.carriesLargeChange(now, s.monitor.p.MaxLag) })
		own := member.healthAt(now)
		h.Ready = h.Ready && own.Ready
		for _, a := range own.Alarms {
			a.Message = f.name + ": " + a.Message
			if a.Name == alarm.SQLiteLag {
				lagging = a.Message
			} else if !h.Has(a.Name) {
				h.Alarms = append(h.Alarms, a)
			}
		}
	}
	h.Lag = lag.Seconds()
	awaitsLargeChange := hasLargeChange && lagging == "" && cause == nil
	if lag <= s.monitor.p.MaxLag || awaitsLargeChange {
		if unreplicated != nil && !h.Has(alarm.SQLiteLag) {
			h.Raise(alarm.SQLiteLag, unreplicated)
		}
		return
	}
	if lagging != "" {
		h.Alarms = append(slices.DeleteFunc(h.Alarms, func(a replica.Alarm) bool { return a.Name == alarm.SQLiteLag }), replica.Alarm{Name: alarm.SQLiteLag, Message: lagging})
	} else if !h.Has(alarm.SQLiteLag) {
		h.Raise(alarm.SQLiteLag, fmt.Errorf("the commits of the last %s are not in the bucket: %w", lag.Round(time.Second), cmp.Or(cause, errors.New("no error was reported"))))
	}
}

// streams describes the databases for a heartbeat.
func (s *fileSet) streams() (all []replica.Stream) {
	if s == nil {
		return nil
	}
	s.update(func() {
		for _, e := range s.saved {
			stream := replica.Stream{Name: e.Name, Epoch: e.Epoch, Number: e.Stream, TXID: e.TXID}
			if f := s.members[e.Name]; f != nil && f.current.Load().Epoch.Number == e.Stream {
				stream.Verified = f.current.Load().verified()
				stream.Verified = stream.Verified[:min(len(stream.Verified), 32)]
			}
			all = append(all, stream)
		}
	})
	return all
}
