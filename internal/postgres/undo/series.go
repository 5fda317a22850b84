package undo

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Other commits lie between the copies of a series. This file follows each row through that WAL, and
// keeps the rows that the series changed. One that another commit changed too is a conflict, because
// neither copy has the version between the two.

// mostSeriesChanges bounds the memory, which grows with all rows that changed during a series.
const mostSeriesChanges = 3_000_000

// lineage is the versions of one row between the copies.
type lineage struct {
	origin, current xlog.Place // in the copies; Item is 0 where the row does not exist
	writer          uint32     // the transaction or subtransaction that wrote current
	xids            []uint32   // the transactions that changed the row, in order
}

func (l *lineage) file() uint32 { return cmp.Or(l.origin.Number, l.current.Number) }

type rowChange struct {
	lsn      xlog.LSN
	xid      uint32
	old, new xlog.Place
}

// lineages follows rows. It does no I/O.
type lineages struct {
	all     []*lineage
	byPlace map[xlog.Place]*lineage
	open    map[uint32][]rowChange // by transaction or subtransaction
	changes int
}

func (ls *lineages) add(r xlog.Record, c *xlog.Contents) {
	record := func(old, new xlog.Place) {
		ls.open[r.XID()] = append(ls.open[r.XID()], rowChange{r.Start, r.XID(), old, new})
		ls.changes++
	}
	switch {
	case c.Op == xlog.RowInsert:
		c.EachNew(func(p xlog.Place) { record(xlog.Place{}, p) })
	case c.New.Item == 0:
		record(c.Old, xlog.Place{Page: c.Old.Page})
	default:
		record(c.Old, c.New)
	}
}

// end applies a transaction's changes if it counts, and otherwise forgets them.
func (ls *lineages) end(xids []uint32, counts bool) {
	var changes []rowChange
	for _, xid := range xids {
		changes = append(changes, ls.open[xid]...)
		delete(ls.open, xid)
	}
	if !counts {
		ls.changes -= len(changes)
		return
	}
	slices.SortStableFunc(changes, func(a, b rowChange) int { return cmp.Compare(a.lsn, b.lsn) })
	for _, c := range changes {
		l := ls.byPlace[c.old]
		if l == nil {
			l = &lineage{origin: c.old}
			ls.all = append(ls.all, l)
		}
		delete(ls.byPlace, c.old)
		l.current, l.writer, l.xids = c.new, c.xid, slices.Compact(append(l.xids, xids[0]))
		if c.new.Item != 0 {
			ls.byPlace[c.new] = l
		}
	}
}

// traceSeries fills u.lineages, and u.trace with the files of all transactions in that time.
func (u *Undo) traceSeries(ctx context.Context) error {
	err := u.cluster.QueryRow(ctx, "SELECT coalesce((SELECT oid FROM pg_database WHERE datname::text = $1), 0)", u.request.Database).Scan(&u.trace.database)
	if err != nil {
		return fmt.Errorf("look up the database: %w", err)
	}
	if u.trace.database == 0 {
		return refuse("there is no database %q: see `holdfast database list`", u.request.Database)
	}
	ls := lineages{byPlace: map[xlog.Place]*lineage{}, open: map[uint32][]rowChange{}}
	err = u.eachRowChange(ctx, func(xid uint32) bool { return xid != 0 }, func(r xlog.Record, c *xlog.Contents) error {
		_, commits := r.CommitTime()
		if c == nil {
			ls.end(r.Ends().XIDs, commits && r.Start >= u.found.first.start)
		} else if c.New.Database == u.trace.database {
			ls.add(r, c)
		}
		if ls.changes > mostSeriesChanges {
			return refuse("over %d rows changed during this series: undo it in shorter parts, the last one first", mostSeriesChanges)
		}
		return nil
	})
	u.lineages = ls.all
	for _, l := range ls.all {
		u.trace.files[after][l.file()] = true
	}
	return err
}

// chooseSeries decides which transactions belong to the series, and fills u.trace with their rows.
func (u *Undo) chooseSeries(ctx context.Context) error {
	lead, err := u.leadTable()
	if err != nil {
		return err
	}
	byFile := u.copies[before].catalog.byFile()
	ofLead := slices.DeleteFunc(slices.Clone(u.lineages), func(l *lineage) bool { return byFile[l.file()].Root != lead.OID || byFile[l.file()].Kind != "r" })
	members, suspects := map[uint32]bool{}, map[*lineage]bool{}
	if u.request.UpdatesOf != "" {
		if members, suspects, err = u.chooseUpdates(ctx, lead, ofLead); err != nil {
			return err
		}
	}
	for _, l := range ofLead {
		if u.request.DeletesFrom != "" && l.current.Item == 0 {
			members[l.xids[len(l.xids)-1]] = true
		}
	}
	if len(members) == 0 && !slices.Contains(slices.Collect(maps.Values(suspects)), true) {
		return refuse("no transaction from %d to %d made such a change to %s: copy the command that `holdfast changes` prints", u.request.XID, u.request.LastXID, lead.Name)
	}
	u.xids = sortedKeys(members)
	u.lead = lead.OID
	u.traceMembers(members, suspects)
	u.plan.Notes = append(u.plan.Notes, fmt.Sprintf("The series has every transaction of that time that made this kind of change to %s, also an ordinary one.", lead.Name))
	return nil
}

func (u *Undo) leadTable() (lead relation, err error) {
	name := u.request.DeletesFrom + u.request.UpdatesOf
	for _, r := range u.copies[before].catalog {
		if !r.isTable() || r.Root != r.OID || !r.isNamed(name) {
			continue
		}
		if lead.OID != 0 {
			return lead, refuse("the name %s fits %s and %s: add the schema", name, lead.Name, r.Name)
		}
		lead = r
	}
	if lead.OID == 0 {
		return lead, refuse("the database %s had no table %s then: copy the command that `holdfast changes` prints", u.request.Database, name)
	}
	return lead, nil
}

func (u *Undo) traceMembers(members map[uint32]bool, suspects map[*lineage]bool) {
	clear(u.trace.files[after])
	byFile := u.copies[before].catalog.byFile()
	var singly []uint32
	for _, l := range u.lineages {
		table := byFile[l.file()]
		own := slices.DeleteFunc(slices.Clone(l.xids), func(xid uint32) bool { return !members[xid] })
		if len(own) == 0 && !suspects[l] || table.Kind == "t" {
			continue
		}
		isDone := func(xid uint32) bool { return u.found.undone[undonePart{xid, rowsPart(table.Root)}] != 0 }
		writers := own
		if len(own) == 0 { // it went back with the rest of the series
			writers = u.xids[:min(1, len(u.xids))]
		}
		if i := slices.IndexFunc(writers, isDone); i >= 0 {
			u.noteUndone(writers[i], rowsPart(table.Root), u.copies[before].catalog[table.Root].Name)
			continue
		}
		contested := len(own) < len(l.xids)
		if contested && len(singly) < 5 && (len(u.request.Columns) == 0 || table.Root != u.lead) {
			singly = slices.Compact(append(singly, own...))
		}
		if contested && l.origin.Item == 0 && l.current.Item == 0 && table.isTable() {
			u.notUndone("the rows of %s that other commits inserted during the series, and that it deleted", table.Name)
		}
		if l.origin.Item != 0 {
			u.trace.add(before, l.origin, 0, contested)
		}
		if l.current.Item != 0 {
			u.trace.add(after, l.current, l.writer, contested)
		}
	}
	if len(singly) > 0 {
		u.plan.Notes = append(u.plan.Notes, fmt.Sprintf("A transaction that shares a row with another commit can be undone by itself, such as %s.",
			strings.ReplaceAll(strings.Trim(fmt.Sprint(singly), "[]"), " ", ", ")))
	}
	u.lineages = nil
}
