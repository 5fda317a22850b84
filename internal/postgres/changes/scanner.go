package changes

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// A Scanner takes the records of one stretch of WAL after another. It does no I/O but that of its Catalogs.
type Scanner struct {
	query Query
	names *names

	contents xlog.Contents
	open     map[uint32]*work     // by transaction or subtransaction
	began    map[uint32]beginning // likewise
	firstXID uint32               // those from this one on began within the stretch; 0 until that is known

	commits    int
	largest    map[xlog.Relation][]*work // for each file, and under the zero value for all
	structural []*work
	timelines  map[timeline]map[int]step
}

// work is what a transaction did.
type work struct {
	rows    map[xlog.Relation]rowCounts
	actions []action
	created []class // the rows that it added to pg_class
	// dropsUnknownIn is its database if it deleted a row of pg_class whose page the WAL did not show.
	dropsUnknownIn uint32

	xid     uint32
	time    time.Time
	lsn     xlog.LSN
	partial bool
	// stop is its first record, if a standby could not be read while it ran.
	stop xlog.LSN
}

// beginning is a transaction's first record.
type beginning struct {
	lsn   xlog.LSN
	locks bool // it has taken an exclusive lock since
}

type rowCounts struct{ deleted, updated int64 }

type action struct {
	Action
	database uint32
	table    class  // the zero value for a database
	name     string // of a column or a database
	newFile  uint32 // that takes the place of the table's
}

// mostStructural bounds the memory where a test suite truncates its tables all day. The latest stay.
const mostStructural = 100000

// cachedSubtransactions is how many a transaction may have before a new hot standby admits nobody.
const cachedSubtransactions = 64

// NewScanner asks live for each database that the WAL changes. It may return the zero Catalog.
func NewScanner(q Query, live func(database uint32) Catalog) *Scanner {
	return &Scanner{query: q, names: newNames(live), largest: map[xlog.Relation][]*work{}, timelines: map[timeline]map[int]step{}}
}

// Begin starts a stretch.
func (s *Scanner) Begin() {
	s.open, s.firstXID, s.names.rows = map[uint32]*work{}, 0, xlog.Rows{}
	s.began = map[uint32]beginning{}
}

// Add takes the next record. It ignores one whose layout is unknown.
func (s *Scanner) Add(r xlog.Record) {
	if ending := r.Ends(); len(ending.XIDs) > 0 {
		s.end(r, ending)
		return
	}
	if next, ok := r.NextXID(); ok && s.firstXID == 0 {
		s.firstXID = next
	}
	if b := s.began[r.XID()]; r.XID() != 0 {
		s.began[r.XID()] = beginning{cmp.Or(b.lsn, r.Start), b.locks || r.LocksExclusively()}
	}
	c := &s.contents
	if c.Read(r) != nil {
		return
	}
	s.names.follow(c, r.Magic)
	if c.Op == xlog.NoRowOp || c.Op == xlog.RowOverwrite || r.XID() == 0 {
		return
	}
	if catalog := s.names.catalogOf(c.New.Relation); catalog != noCatalog {
		s.addCatalogChange(s.workOf(r.XID()), catalog, c)
		return
	}
	if c.Op == xlog.RowInsert {
		return
	}
	w := s.workOf(r.XID())
	n := w.rows[c.Old.Relation]
	if c.Op == xlog.RowDelete {
		n.deleted++
	} else {
		n.updated++
	}
	w.rows[c.Old.Relation] = n
}

func (s *Scanner) workOf(xid uint32) *work {
	if s.open[xid] == nil {
		s.open[xid] = &work{rows: map[xlog.Relation]rowCounts{}}
	}
	return s.open[xid]
}

func (s *Scanner) addCatalogChange(w *work, catalog catalogID, c *xlog.Contents) {
	database, before, after := c.New.Database, s.names.rows.At(c.Old), s.names.rows.At(c.New)
	was, is := s.names.classOf(before), s.names.classOf(after)
	switch {
	case catalog == pgDatabase && c.Op == xlog.RowDelete:
		oid, name := oidAndName(before)
		w.actions = append(w.actions, action{Action: Dropped, database: oid, name: name})
	case catalog == pgAttribute && c.Op == xlog.RowUpdate:
		table, newName := oidAndName(after)
		_, name := oidAndName(before)
		if strings.HasPrefix(newName, droppedColumnPrefix) && !strings.HasPrefix(name, droppedColumnPrefix) {
			w.actions = append(w.actions, action{Action: DroppedColumn, database: database, table: class{oid: table}, name: name})
		}
	case catalog != pgClass:
	case c.Op == xlog.RowInsert:
		w.created = append(w.created, is)
	case c.Op == xlog.RowDelete && before == nil:
		w.dropsUnknownIn = database
	case c.Op == xlog.RowDelete && was.isUsersTable():
		w.actions = append(w.actions, action{Action: Dropped, database: database, table: was})
	case c.Op == xlog.RowDelete && was.isUsersIndexOrView():
		was.rows = 0
		w.actions = append(w.actions, action{Action: DroppedIndexOrView, database: database, table: was})
	case c.Op == xlog.RowUpdate && was.isUsersTable() && after != nil && is.file != was.file && is.tablespace == was.tablespace:
		w.actions = append(w.actions, action{Action: Truncated, database: database, table: was, newFile: is.file})
	}
}

func (s *Scanner) end(r xlog.Record, e xlog.Ending) {
	w := s.open[e.XIDs[0]]
	first, blocksReaders := r.Start, len(e.XIDs) > cachedSubtransactions
	for _, xid := range e.XIDs {
		if b, ok := s.began[xid]; ok {
			first, blocksReaders = min(first, b.lsn), blocksReaders || b.locks
		}
		delete(s.began, xid)
		if sub := s.open[xid]; w == nil {
			w = sub
		} else if sub != nil && sub != w {
			w.absorb(sub)
		}
		delete(s.open, xid)
	}
	at, committed := r.CommitTime()
	if !committed || at.Before(s.query.From) || at.After(s.query.To) {
		return
	}
	s.commits++
	if w == nil {
		return
	}
	w.xid, w.time, w.lsn = e.XIDs[0], at, r.Start
	w.partial = s.firstXID != 0 && int32(w.xid-s.firstXID) < 0
	if blocksReaders && !w.partial {
		w.stop = first
	}
	w.settleActions(e.DropsFiles)
	if len(w.actions) > 0 {
		s.structural = append(s.structural[max(len(s.structural)-mostStructural+1, 0):], w)
		return
	}
	s.addToTimelines(w)
	s.offer(xlog.Relation{}, w)
	for file := range w.rows {
		s.offer(file, w)
	}
}

func (w *work) absorb(sub *work) {
	for file, n := range sub.rows {
		w.rows[file] = rowCounts{w.rows[file].deleted + n.deleted, w.rows[file].updated + n.updated}
	}
	w.actions, w.created = append(w.actions, sub.actions...), append(w.created, sub.created...)
	w.dropsUnknownIn = max(w.dropsUnknownIn, sub.dropsUnknownIn)
}

// settleActions leaves out the tables that the transaction created itself. A rewrite fills such a
// table, and swaps the files.
func (w *work) settleActions(dropsFiles bool) {
	w.actions = slices.DeleteFunc(w.actions, func(a action) bool {
		return a.table.oid != 0 && slices.ContainsFunc(w.created, func(c class) bool { return c.oid == a.table.oid })
	})
	for i, a := range w.actions {
		if a.Action == Truncated && slices.ContainsFunc(w.created, func(c class) bool { return c.file == a.newFile }) {
			w.actions[i].Action = Rewrote
		}
	}
	isMinor := func(a action) bool { return a.Action == DroppedIndexOrView }
	if slices.ContainsFunc(w.actions, func(a action) bool { return !isMinor(a) }) { // they go with their tables and columns
		w.actions = slices.DeleteFunc(w.actions, isMinor)
	}
	if w.dropsUnknownIn != 0 && dropsFiles {
		w.actions = append(w.actions, action{Action: Dropped, database: w.dropsUnknownIn, table: class{name: unknownRelation}})
	}
	w.created = nil
}

// count returns the rows that it changed in a file, or for the zero value in all.
func (w *work) count(file xlog.Relation) (rows int64) {
	if file != (xlog.Relation{}) {
		return w.rows[file].deleted + w.rows[file].updated
	}
	for _, n := range w.rows {
		rows += n.deleted + n.updated
	}
	return rows
}

// offer keeps w if it is among the largest for a file. Which files matter is known only once they are named.
func (s *Scanner) offer(file xlog.Relation, w *work) {
	list, rows := s.largest[file], w.count(file)
	at := slices.IndexFunc(list, func(o *work) bool { return o.count(file) < rows })
	if at < 0 {
		at = len(list)
	}
	if at < s.query.Limit {
		s.largest[file] = slices.Insert(list[:min(len(list), s.query.Limit-1)], at, w)
	}
}
