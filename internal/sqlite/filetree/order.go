package filetree

import (
	"cmp"
	"math"
	"slices"
	"sort"
	"time"
)

// This file decides in which order changes count. It does no I/O.

// state is how far a change has come.
type state int

const (
	unread  state = iota // its file is open, and cannot be copied yet
	queued               // its contents wait for a transfer
	moving               // they are being transferred
	failed               // they have changed meanwhile, so a later cut replaces it
	arrived              // it needs only its turn
)

// reach says whose deletions and replacements wait for a file that is on its way.
type reach int

const (
	everywhere reach = iota
	itsFolder        // the file is open
	deletions        // only those in its folder, because it does not hold still
	nowhere          // it is a large backup, or a part of the first upload
)

// item is a change that a cut has found, and that does not count yet.
type item struct {
	*Version // its Read is the cut's
	contents
	state state
	reach reach

	// since is the first cut whose deletions and replacements wait for it. It is earlier than Read if it has replaced another item.
	since   int64
	overdue time.Time // from then on, the rest of its cut goes ahead
	base    *Version  // what it only appends to, or nil; it is known on arrival

	first, last uint64 // the events that it covers
	after       uint64 // the last event of the cut before it
	waits       bool   // these three are from the last release
	isHeld      bool   // by a file on its way
	isDelayed   bool   // by an open file in its folder
	isAnnounced bool
}

// isAwaited reports whether the rest of its cut, and every later one, waits for it.
func (it *item) isAwaited(now time.Time) bool {
	return it.state != arrived && it.state != unread && now.Before(it.overdue)
}

// queue has the items in the order of their cuts.
type queue []*item

// add appends a cut. It returns the items that are no longer worth their transfer.
//
// Whatever waited for one of those now waits for every later file on its way, any of which may have taken over its contents.
func (q *queue) add(cut []*item) (dropped []*item) {
	byName := make(map[string]*item, len(cut))
	for _, it := range cut {
		byName[it.Name] = it
	}
	since, from := int64(math.MaxInt64), int64(math.MaxInt64)
	*q = slices.DeleteFunc(*q, func(old *item) bool {
		next := byName[old.Name]
		if next == nil || !next.supersedes(old) {
			return false
		}
		next.first = min(next.first, old.first)
		if old.state != arrived {
			next.since = min(next.since, old.since)
		}
		if old.state != arrived && old.reach == everywhere {
			since, from = min(since, old.since), min(from, old.Read)
		}
		dropped = append(dropped, old)
		return true
	})
	*q = append(*q, cut...)
	for _, it := range *q {
		if it.Read >= from && it.reach == everywhere {
			it.since = min(it.since, since)
		}
	}
	return dropped
}

// supersedes lets a transfer end if the path still has a file. Otherwise one that is replaced all the time would never arrive.
func (it *item) supersedes(old *item) bool {
	switch old.state {
	case arrived: // together they are a replacement
		return old.Kind == Deleted && it.exists() && it.state != unread
	case moving:
		return !it.isRegular()
	case queued:
		return it.state != unread
	}
	return true
}

// release removes and returns the items that count now. last returns the version of a path that counts so far, or nil.
// awaited is the first item that holds its cut up, or nil.
func (q *queue) release(now time.Time, last func(name string) *Version) (ready []*item, awaited *item) {
	if i := slices.IndexFunc(*q, func(it *item) bool { return it.isAwaited(now) }); i >= 0 {
		awaited = (*q)[i]
	}
	for _, it := range *q {
		it.waits = it.state != arrived || awaited != nil && it.Read >= awaited.Read
		it.isHeld, it.isDelayed = false, false
	}
	for q.hold(last) {
		continue
	}
	*q = slices.DeleteFunc(*q, func(it *item) bool {
		if !it.waits {
			ready = append(ready, it)
		}
		return !it.waits
	})
	return ready, awaited
}

// hold has the items wait that depend on others which do. It reports whether there were any, on which more may depend.
func (q queue) hold(last func(name string) *Version) (found bool) {
	barriers, waits, counted := q.barriers(last), map[string]bool{}, map[string]*Version{}
	current := func(name string) *Version {
		if v := counted[name]; v != nil {
			return v
		}
		return last(name)
	}
	for _, it := range q {
		if !it.waits && (barriers.holds(it, current(it.Name)) || waits[it.Name] || isBelowFile(it, waits, current)) {
			it.waits, it.isHeld, found = true, true, true
		}
		if it.waits {
			waits[it.Name] = true
		} else {
			counted[it.Name] = it.Version
		}
	}
	return found
}

// isBelowFile reports whether a directory above an item has yet to take the place of a file.
func isBelowFile(it *item, waits map[string]bool, current func(string) *Version) bool {
	for dir := parentOf(it.Name); dir != ""; dir = parentOf(dir) {
		if v := current(dir); waits[dir] && v.exists() && v.Kind != Directory {
			return true
		}
	}
	return false
}

// scope is the changes that a barrier holds.
type scope struct {
	reach  reach
	folder string
}

// barrier holds the deletions and replacements from the cut since on, of what was there before the cut until.
// In a scope's list, they are sorted by until, and since is the least of its own and of those after it.
type barrier struct{ since, until int64 }

type barriers map[scope][]barrier

// barriers has one for each file on its way, which may have the contents of older files.
//
// It has one for each replacement that waits, which may refer to any file of its time. A promotion can get that
// replacement from the other sink, so this one must not have deleted such a file. The same holds for a file that stays open.
func (q queue) barriers(last func(name string) *Version) barriers {
	all := barriers{}
	for _, it := range q {
		if !it.waits || it.reach == nowhere || !it.exists() {
			continue
		}
		own := scope{reach: it.reach}
		if it.reach != everywhere {
			own.folder = parentOf(it.Name)
		}
		replaces := it.isRegular() && it.base == nil && last(it.Name).isRegular()
		switch {
		case replaces && it.state == unread:
			all[own] = append(all[own], barrier{it.since, math.MaxInt64})
		case replaces:
			all[own] = append(all[own], barrier{it.since, it.Read + 1})
		case it.state != arrived || it.since < it.Read:
			all[own] = append(all[own], barrier{it.since, it.Read})
		}
	}
	for _, list := range all {
		slices.SortFunc(list, func(a, b barrier) int { return cmp.Compare(a.until, b.until) })
		for i := len(list) - 2; i >= 0; i-- {
			list[i].since = min(list[i].since, list[i+1].since)
		}
	}
	return all
}

// holds reports whether an item deletes or replaces something that a waiting one may need. It also sets isDelayed.
func (all barriers) holds(it *item, before *Version) bool {
	born := it.Read // of a file that no cut has seen
	switch {
	case !before.exists() && it.Kind != Deleted, it.base != nil, before.exists() && before.Kind == Directory && it.Kind == Directory:
		return false
	case it.Kind == Deleted && isLock(it.Name) && before.size() <= maxLock: // nothing refers to a lock
		return false
	case before.exists():
		born = before.bornAt()
	}
	within := func(s scope) bool {
		list := all[s]
		i := sort.Search(len(list), func(i int) bool { return list[i].until > born })
		return i < len(list) && list[i].since <= it.Read
	}
	folder := parentOf(it.Name)
	isOpen := it.reach == itsFolder || it.reach == deletions // open files do not wait for each other
	it.isDelayed = !isOpen && within(scope{itsFolder, folder}) || !it.exists() && before.exists() && within(scope{deletions, folder})
	return it.isDelayed || within(scope{reach: everywhere})
}

// extend records that an item only appends to base, unless that is nil.
func (it *item) extend(base *Version) {
	if base == nil {
		return
	}
	it.base, it.born, it.appends = base, base.bornAt(), base.appends
	if it.Size > base.Size {
		it.appends++
	}
}
