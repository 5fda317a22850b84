package undo

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// commit is a commit record.
type commit struct {
	xids       []uint32 // the transaction, and then its committed subtransactions
	start, end xlog.LSN
	time       time.Time
}

func commitOf(r xlog.Record) (c commit, ok bool) {
	at, ok := r.CommitTime()
	if !ok {
		return c, false
	}
	return commit{xids: r.Ends().XIDs, start: r.Start, end: r.End, time: at}, true
}

// precedes compares transaction IDs, which wrap around.
func precedes(a, b uint32) bool { return int32(a-b) < 0 }

// period is the WAL from one list of the running transactions to the next.
type period struct {
	start   xlog.LSN
	nextXID uint32 // transactions from this one on have no earlier record; 0 at the start of a stretch
	oldest  uint32 // the lowest ID that commits in it, or 0
}

// A Finder locates the commits of a request, and the earlier undos. It takes stretches of WAL, the
// newest first, and does no I/O.
type Finder struct {
	request     Request
	first, last commit
	periods     []period

	pending map[uint32][]marker // by the undo's transaction, until that ends
	markers []marker
}

// NewFinder returns a Finder that has seen nothing.
func NewFinder(q Request) *Finder { return &Finder{request: q, pending: map[uint32][]marker{}} }

// Begin starts a stretch.
func (f *Finder) Begin(start xlog.LSN) {
	f.periods = append(f.periods, period{start: start})
	clear(f.pending)
}

// InUndo reports whether the stretch must go on, because it has seen an undo but not its end.
func (f *Finder) InUndo() bool { return len(f.pending) > 0 }

// Add takes the next record of the stretch.
func (f *Finder) Add(r xlog.Record) {
	if next, ok := r.NextXID(); ok {
		f.periods = append(f.periods, period{start: r.Start, nextXID: next})
	}
	var m marker
	if r.MessagePrefix() == markerPrefix && json.Unmarshal(r.Message(), &m) == nil && r.XID() != 0 {
		f.pending[r.XID()] = append(f.pending[r.XID()], m)
	}
	ending := r.Ends()
	if len(ending.XIDs) == 0 {
		return
	}
	markers := f.pending[ending.XIDs[0]]
	delete(f.pending, ending.XIDs[0])
	c, committed := commitOf(r)
	if !committed {
		return
	}
	for _, m := range markers {
		m.by, m.lsn = c.xids[0], c.start
		f.markers = append(f.markers, m)
	}
	if p := &f.periods[len(f.periods)-1]; p.oldest == 0 || precedes(c.xids[0], p.oldest) {
		p.oldest = c.xids[0]
	}
	if c.start > f.first.start && slices.Contains(c.xids, f.request.XID) {
		f.first = c
	}
	if c.start > f.last.start && slices.Contains(c.xids, cmp.Or(f.request.LastXID, f.request.XID)) {
		f.last = c
	}
}

// Found is where a request's transactions are in the WAL.
type Found struct {
	from        xlog.LSN // none of them has an earlier record
	first, last commit
	undone      undone
}

// Result fails as long as an earlier stretch is needed.
func (f *Finder) Result() (Found, error) {
	switch {
	case f.first.start == 0:
		return Found{}, notFound(f.request.XID)
	case f.last.start == 0:
		return Found{}, notFound(f.request.LastXID)
	case f.last.start < f.first.start:
		return Found{}, refuse("transaction %d committed before %d: name the first of the series first", f.request.LastXID, f.request.XID)
	}
	slices.SortFunc(f.periods, func(a, b period) int { return cmp.Compare(a.start, b.start) })
	oldest := f.first.xids[0]
	for i, p := range f.periods {
		overlaps := p.start <= f.last.start && (i+1 == len(f.periods) || f.periods[i+1].start > f.first.start)
		if f.request.isSeries() && overlaps && p.oldest != 0 && precedes(p.oldest, oldest) {
			oldest = p.oldest
		}
	}
	for _, p := range slices.Backward(f.periods) {
		if p.nextXID != 0 && p.start < f.first.start && !precedes(oldest, p.nextXID) {
			return Found{from: p.start, first: f.first, last: f.last, undone: inEffect(f.markers)}, nil
		}
	}
	return Found{}, refuse("transaction %d began before the oldest backup, so the archive lacks some of its changes", oldest)
}

func notFound(xid uint32) error {
	return refuse("the archive has no commit of transaction %d in the cluster's present history: `holdfast changes` lists those that can be undone", xid)
}

// markerPrefix names the logical messages with which an undo records itself, inside its own transaction.
const markerPrefix = "holdfast_undo"

// marker is the contents of such a message. It is a stored format.
type marker struct {
	Version int      `json:"version"`
	XIDs    []uint32 `json:"xids"`
	Parts   []string `json:"parts"` // see the functions below, and dumptoc.Entry.Key

	by  uint32
	lsn xlog.LSN
}

const markerVersion = 1

func rowsPart(table uint32) string     { return fmt.Sprint("rows ", table) }
func someRowsPart(table uint32) string { return fmt.Sprint("some rows ", table) }
func columnsPart(table uint32) string  { return fmt.Sprint("columns ", table) }

// markerSQL returns the statements that record an undo. A reader sees only the first megabyte of each message.
func markerSQL(xids []uint32, parts []string) (statements []string) {
	for xids := range slices.Chunk(xids, 10000) {
		for parts := range slices.Chunk(parts, 1000) {
			text, _ := json.Marshal(marker{Version: markerVersion, XIDs: xids, Parts: parts}) // it cannot fail
			statements = append(statements, fmt.Sprintf("SELECT pg_catalog.pg_logical_emit_message(true, '%s', %s::pg_catalog.text)", markerPrefix, literal(string(text))))
		}
	}
	return statements
}

type undonePart struct {
	xid  uint32
	part string
}

// undone has the transaction of the undo that took each part back.
type undone map[undonePart]uint32

// inEffect leaves out the undos that were undone in turn.
func inEffect(markers []marker) undone {
	slices.SortStableFunc(markers, func(a, b marker) int { return cmp.Compare(b.lsn, a.lsn) })
	all := undone{}
	for _, m := range markers {
		for _, part := range m.Parts {
			if all[undonePart{m.by, part}] != 0 {
				continue
			}
			for _, xid := range m.XIDs {
				all[undonePart{xid, part}] = m.by
			}
		}
	}
	return all
}

func sortedKeys[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }
