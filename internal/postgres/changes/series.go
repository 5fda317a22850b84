package changes

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// A script that deletes row by row commits many small transactions, which must be undone
// together. This file finds such series among a table's ordinary changes.

const (
	// mostSteps bounds the memory for each table. A step is at least a second.
	mostSteps = 2000
	// A series has seriesFactor times the transactions of the median step, and pauses for at most seriesPause steps.
	seriesFactor, seriesPause = 3, 3
	shortestSeries            = 10
)

// timeline names the deletions, or the updates, in one file.
type timeline struct {
	file    xlog.Relation
	deletes bool
}

// step adds up the transactions of some time.
type step struct {
	transactions  int
	rows, largest int64
	xid           uint32 // of the first
	lsn           xlog.LSN
	lastXID       uint32
	lastLSN       xlog.LSN
	from, to      time.Time
}

func (s step) plus(o step) step {
	if s.transactions == 0 || o.transactions > 0 && o.lsn < s.lsn {
		s, o = o, s
	}
	s.transactions, s.rows, s.largest = s.transactions+o.transactions, s.rows+o.rows, max(s.largest, o.largest)
	if o.to.After(s.to) {
		s.to = o.to
	}
	if o.lastLSN > s.lastLSN {
		s.lastXID, s.lastLSN = o.lastXID, o.lastLSN
	}
	return s
}

func (s *Scanner) stepOf(at time.Time) int {
	return int(at.Sub(s.query.From) / max(s.query.To.Sub(s.query.From)/mostSteps, time.Second))
}

// addToTimelines counts a committed transaction.
func (s *Scanner) addToTimelines(w *work) {
	at := s.stepOf(w.time)
	for file, n := range w.rows {
		for deletes, rows := range map[bool]int64{true: n.deleted, false: n.updated} {
			key := timeline{file, deletes}
			if rows == 0 {
				continue
			}
			if s.timelines[key] == nil {
				s.timelines[key] = map[int]step{}
			}
			s.timelines[key][at] = s.timelines[key][at].plus(step{1, rows, rows, w.xid, w.lsn, w.xid, w.lsn, w.time, w.time})
		}
	}
}

// seriesIn returns the stretches with far more transactions than is usual in that many steps.
// Each goes on at both ends while the steps are busier than usual, and then for one more, because its first and last transactions may not stand out.
func seriesIn(steps map[int]step, all int) (series []step) {
	counts := make([]int, max(all-len(steps), 0))
	for _, s := range steps {
		counts = append(counts, s.transactions)
	}
	slices.Sort(counts)
	usual := counts[len(counts)/2]
	edge := func(at, direction int) int {
		for at += direction; 2*steps[at].transactions > 3*usual; {
			at += direction
		}
		return at
	}
	last := math.MinInt / 2
	for _, at := range slices.Sorted(maps.Keys(steps)) {
		if steps[at].transactions <= seriesFactor*usual || at <= last {
			continue
		}
		if first := edge(at, -1); first-last >= seriesPause {
			series, last = append(series, step{}), first-1
		}
		for end := edge(at, 1); last < end; last++ {
			series[len(series)-1] = series[len(series)-1].plus(steps[last+1])
		}
	}
	return slices.DeleteFunc(series, func(s step) bool { return s.transactions < shortestSeries || 2*s.largest > s.rows })
}

// allSeries describes those that match the query. The first change of each is the one that all of its transactions made.
func (s *Scanner) allSeries() []Transaction {
	all := []Transaction{}
	type kind struct {
		Change
		deletes bool
	}
	byTable := map[kind]map[int]step{} // a table has a file for each partition and each rewrite
	for key, steps := range s.timelines {
		c, isUsers := s.names.ofFile(key.file)
		if !isUsers {
			continue
		}
		k := kind{Change{Database: c.Database, Table: c.wholeTable()}, key.deletes}
		if byTable[k] == nil {
			byTable[k] = map[int]step{}
		}
		for at, st := range steps {
			byTable[k][at] = byTable[k][at].plus(st)
		}
	}
	for k, steps := range byTable {
		for _, series := range seriesIn(steps, s.stepOf(s.query.To)+1) {
			c := k.Change
			if k.deletes {
				c.Deleted = series.rows
			} else {
				c.Updated = series.rows
			}
			all = append(all, Transaction{XID: series.xid, Time: series.from, LSN: series.lsn, Changes: []Change{c},
				Series: series.transactions, LastXID: series.lastXID, Until: series.to, Partial: s.stepOf(series.from) <= seriesPause})
		}
	}
	return slices.DeleteFunc(s.joinCascades(all), func(t Transaction) bool { return !slices.ContainsFunc(t.Changes, s.query.matches) })
}

// joinCascades adds each series to the deletions that have caused it. By itself, it would lack the
// transactions whose rows had no children.
func (s *Scanner) joinCascades(all []Transaction) []Transaction {
	isAbove := func(parent, child Change) bool {
		return parent.Deleted > 0 && s.names.references(child, parent) && (child.Deleted == 0 || !s.names.references(parent, child))
	}
	causes := func(parent, child Transaction) bool {
		contains := s.stepOf(parent.Time) <= s.stepOf(child.Time)+1 && s.stepOf(child.Until) <= s.stepOf(parent.Until)+1
		return contains && 2*parent.Series >= child.Series && isAbove(parent.Changes[0], child.Changes[0])
	}
	slices.SortFunc(all, func(x, y Transaction) int {
		return cmp.Or(cmp.Compare(y.Series, x.Series), cmp.Compare(x.Changes[0].Table, y.Changes[0].Table))
	})
	isEffect := func(child Transaction) bool {
		return slices.ContainsFunc(all, func(parent Transaction) bool { return causes(parent, child) })
	}
	roots := slices.DeleteFunc(slices.Clone(all), isEffect)
	for _, child := range all {
		if !isEffect(child) {
			continue
		}
		if i := slices.IndexFunc(roots, func(root Transaction) bool { return causes(root, child) }); i >= 0 {
			roots[i].Changes = append(roots[i].Changes, child.Changes[0])
		} else {
			roots = append(roots, child)
		}
	}
	return roots
}

// isPartOf reports whether t's largest change is an ordinary one of a series.
func (t Transaction) isPartOf(series Transaction) bool {
	own := t.Changes[0]
	sameKind := slices.ContainsFunc(series.Changes, func(all Change) bool {
		return own.Database == all.Database && own.wholeTable() == all.Table && (own.Deleted > 0) == (all.Deleted > 0)
	})
	isOrdinary := t.size()*int64(series.Series) <= seriesFactor*series.size()
	return sameKind && isOrdinary && !t.Time.Before(series.Time) && !t.Time.After(series.Until)
}

// othersLike counts the rows that the period's other transactions changed as w did in its main file.
func (s *Scanner) othersLike(w *work, file xlog.Relation) (rows int64) {
	own := w.rows[file]
	for _, st := range s.timelines[timeline{file, own.deleted > 0}] {
		rows += st.rows
	}
	if own.deleted > 0 {
		return max(rows-own.deleted, 0)
	}
	return max(rows-own.updated, 0)
}
