package filetree

import (
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
)

// Late is a file that commits have not waited for, or a deletion that waits for one. Its parts are those that the bucket has so far.
type Late struct {
	Version
	Open    bool `json:"open,omitempty"`    // a program was still writing it
	Lacking bool `json:"lacking,omitempty"` // only an earlier primary has it
}

// DecodeLate reads the catalog's rows.
func DecodeLate(rows []dbfile.JournalRow) (all []Late, err error) {
	for _, row := range rows {
		v, err := decode(row)
		if err != nil {
			return nil, err
		}
		var late Late
		if err := json.Unmarshal(row.Version, &late); err != nil {
			return nil, fmt.Errorf("%w: %q: %w", ErrDamaged, row.Name, err)
		}
		late.Version = *v
		all = append(all, late)
	}
	return all, nil
}

// isSettledBy reports whether v, which may be nil, is that file or a later state of its path.
func (l *Late) isSettledBy(v *Version) bool {
	if !l.exists() && !v.exists() {
		return true
	}
	return v != nil && (v.Read >= l.Read || !l.Open && l.looksLike(v))
}

// Lacks returns the late files that the journal has no state for, the last one of each path.
func (j Journal) Lacks(all []Late) []Late {
	return lacking(all, j.current)
}

func lacking(all []Late, current func(name string) *Version) []Late {
	byName := map[string]Late{}
	for _, l := range all {
		if earlier, found := byName[l.Name]; !l.isSettledBy(current(l.Name)) && (!found || l.Read > earlier.Read) {
			byName[l.Name] = l
		}
	}
	var sorted []Late
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		sorted = append(sorted, byName[name])
	}
	return sorted
}

// String names the file for people.
func (l Late) String() string {
	if l.Kind == Deleted {
		return "the deletion of " + l.Name
	}
	return l.Name
}

// Describe returns the String of each.
func Describe(all []Late) (texts []string) {
	for _, l := range all {
		texts = append(texts, l.String())
	}
	return texts
}

// Names returns those of late files.
func Names(all []Late) (names []string) {
	for _, l := range all {
		names = append(names, l.Name)
	}
	return names
}

// late visits the files that are overdue, or that wait for one that is. With all, it visits every file that does not count yet.
// It yields a function that describes each, and whether that was announced. It leaves out what is open and has only to catch up.
func (s *sink) late(all bool) iter.Seq2[func() Late, *bool] {
	t, now := s.tracker, time.Now()
	return func(yield func(func() Late, *bool) bool) {
		items := s.queue
		if all {
			items = slices.Concat(items, s.telling)
		}
		for _, it := range items {
			isCatchingUp := it.isOpen && it.state != arrived && !t.writing[it.Name].isUnfinished() && !t.isRestless(it.Name) && !s.isFarBehind(it)
			isMinor := it.reach == nowhere && (it.state == unread || it.first == 0) // a new lock file, or a part of the first upload
			isOverdue := it.state == unread || it.isHeld || !now.Before(it.overdue)
			isDeletion := it.Kind == Deleted && it.isHeld && s.target.counted(it.Name).isRegular()
			if !it.isRegular() && !isDeletion || isCatchingUp || isMinor || !all && !isOverdue {
				continue
			}
			if !yield(it.asLate, &it.isAnnounced) {
				return
			}
		}
		if !all {
			return
		}
		for name, c := range s.dirty {
			if c.isBacklog || !c.isWritten || t.writing[name] != nil || s.target.counted(name).isLog() {
				continue
			}
			v, _, err := look(t.root, name)
			if err != nil || !v.isRegular() || isTransient(v) {
				continue
			}
			v.Read, v.Changed = c.at.UnixNano(), c.at.UnixNano()
			if !yield(func() Late { return Late{Version: *v} }, &c.isAnnounced) {
				return
			}
		}
	}
}

// isFarBehind reports whether a file that stays open is no log, and has a copy so old that a failover should name it.
func (s *sink) isFarBehind(it *item) bool {
	const patience = 2 * time.Second
	return !s.target.counted(it.Name).isLog() && time.Since(time.Unix(0, it.Changed)) > patience
}

func (it *item) asLate() Late {
	l := Late{Version: *it.Version, Open: it.isOpen || it.state == failed}
	l.Parts = nil
	return l
}

// lateRows returns what the catalog should say about late files, by name. The caller holds t.mu.
func (t *Tracker) lateRows() map[string]string {
	const mostRows = 10_000
	all := maps.Clone(t.lacking)
	for late := range t.uploads.late(true) {
		if len(all) >= mostRows {
			break
		}
		l := late()
		l.Parts = t.uploader.early[l.Name]
		for _, it := range t.uploads.under[l.Name] {
			if len(it.stored) > len(l.Parts) {
				l.Parts = it.stored
			}
		}
		l.Parts = l.Parts[:len(l.Parts)-len(l.Parts)%(1+len(l.Parts)/256*16)] // the row of a huge file is not rewritten for each part
		all[l.Name] = l
	}
	rows := make(map[string]string, len(all))
	for name, l := range all {
		data, _ := json.Marshal(l) // it has only plain fields
		rows[name] = string(data)
	}
	return rows
}

// Unprotected returns the sorted names of the files that a failover has lacked for a second or more,
// of those that do not hold still long enough to be copied, and of those that only a former primary has. t may be nil.
func (t *Tracker) Unprotected() (onTheirWay, restless, lacking []string) {
	if t == nil || !t.hasStarted() {
		return nil, nil, nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.uploads
	if t.feed != nil {
		s = t.feed.sink
	}
	var deletions []string
	for late := range s.late(false) {
		switch l := late(); {
		case t.isRestless(l.Name):
			restless = append(restless, l.Name)
		case time.Since(time.Unix(0, l.Read)) < time.Second:
		case l.Kind == Deleted:
			deletions = append(deletions, l.String())
		default:
			onTheirWay = append(onTheirWay, l.Name)
		}
	}
	slices.Sort(onTheirWay)
	slices.Sort(restless)
	return append(slices.Compact(onTheirWay), deletions...), slices.Compact(restless), slices.Sorted(maps.Keys(t.lacking))
}
