package undo

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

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
		changed, columns, err := u.changedColumns(ctx, lead, ofLead)
		if err != nil {
			return err
		}
		members, suspects = likeMostUpdates(changed, columns, u.tablesByTransaction(byFile))
		u.noteOtherUpdates(lead, changed, columns, func(l *lineage) bool { return members[l.xids[0]] || suspects[l] })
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
		if i := slices.IndexFunc(own, isDone); i >= 0 {
			u.noteUndone(own[i], rowsPart(table.Root), u.copies[before].catalog[table.Root].Name)
			continue
		}
		contested := len(own) < len(l.xids)
		if contested && len(singly) < 5 {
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

// tablesByTransaction returns the tables that each transaction changed.
func (u *Undo) tablesByTransaction(byFile map[uint32]relation) map[uint32][]uint32 {
	tables := map[uint32][]uint32{}
	for _, l := range u.lineages {
		if table := byFile[l.file()]; table.isTable() {
			for _, xid := range l.xids {
				tables[xid] = appendNew(tables[xid], table.Root)
			}
		}
	}
	return tables
}

// columnSet has a letter for each column, which is 'x' if the column is in the set.
type columnSet string

func (s columnSet) includes(other columnSet) bool {
	for i := range other {
		if other[i] == 'x' && s[i] != 'x' {
			return false
		}
	}
	return true
}

func (s columnSet) of(columns []column) (chosen []column) {
	for i, c := range columns {
		if s[i] == 'x' {
			chosen = append(chosen, c)
		}
	}
	return chosen
}

// likeMostUpdates finds the columns that most updates changed. members are the transactions that
// changed all of those in a row by themselves. A script changes fewer where a value was right already.
// So a transaction that changed only some is a member too, unless it wrote to other tables than the
// members, or changed only times. suspects are such rows that had several writers.
func likeMostUpdates(changed map[*lineage]columnSet, columns []column, tables map[uint32][]uint32) (members map[uint32]bool, suspects map[*lineage]bool) {
	counts, usual := map[columnSet]int{}, columnSet("")
	for _, set := range changed {
		counts[set]++
	}
	for _, set := range sortedKeys(counts) {
		if counts[set] > counts[usual] {
			usual = set
		}
	}
	members, suspects = map[uint32]bool{}, map[*lineage]bool{}
	usualTables := map[uint32]bool{}
	for l, set := range changed {
		if len(l.xids) == 1 && set.includes(usual) {
			members[l.xids[0]] = true
			for _, table := range tables[l.xids[0]] {
				usualTables[table] = true
			}
		}
	}
	for l, set := range changed {
		overlaps := slices.ContainsFunc(set.of(columns), func(c column) bool { return !c.isTime() && slices.Contains(usual.of(columns), c) })
		switch {
		case len(l.xids) > 1:
			suspects[l] = overlaps || set.includes(usual)
		case overlaps && usual.includes(set) && !slices.ContainsFunc(tables[l.xids[0]], func(table uint32) bool { return !usualTables[table] }):
			members[l.xids[0]] = true
		}
	}
	return members, suspects
}

// noteOtherUpdates names the updates of the lead table that do not count as part of the series.
func (u *Undo) noteOtherUpdates(lead relation, changed map[*lineage]columnSet, columns []column, counts func(*lineage) bool) {
	rows, others := 0, map[string]bool{}
	for l, set := range changed {
		if counts(l) {
			continue
		}
		rows++
		for _, c := range set.of(columns) {
			others[c.Name] = true
		}
	}
	if rows > 0 {
		u.plan.Notes = append(u.plan.Notes, fmt.Sprintf("Other transactions of that time changed %s in %s, which stays (rows: %d).", strings.Join(sortedKeys(others), ", "), lead.Name, rows))
	}
}

// changedColumns compares the rows that exist in both copies, by a hash of each value. It leaves out the equal ones.
func (u *Undo) changedColumns(ctx context.Context, lead relation, rows []*lineage) (map[*lineage]columnSet, []column, error) {
	rows = slices.DeleteFunc(rows, func(l *lineage) bool { return l.origin.Item == 0 || l.current.Item == 0 })
	var columns [2][]column
	for s, c := range u.copies {
		d, err := readDetails(ctx, c.admin, lead.OID)
		if err != nil {
			return nil, nil, err
		}
		columns[s] = d.Columns
	}
	if !slices.Equal(columns[before], columns[after]) {
		return nil, nil, refuse("the columns of %s changed during the series: undo the parts before and after that change separately", lead.Name)
	}
	var hashes [2]map[xlog.Place][]int64
	for s, c := range u.copies {
		var places []xlog.Place
		for _, l := range rows {
			places = append(places, [2]xlog.Place{l.origin, l.current}[s])
		}
		var err error
		if hashes[s], err = c.hashRows(ctx, lead, columns[s], places); err != nil {
			return nil, nil, fmt.Errorf("compare the rows of %s: %w", lead.Name, err)
		}
	}
	changed := map[*lineage]columnSet{}
	for _, l := range rows {
		was, is := hashes[before][l.origin], hashes[after][l.current]
		if was == nil || is == nil || slices.Equal(was, is) {
			continue
		}
		letters := []byte(strings.Repeat("-", len(was)))
		for i := range was {
			if was[i] != is[i] {
				letters[i] = 'x'
			}
		}
		changed[l] = columnSet(letters)
	}
	return changed, columns[before], nil
}

func (c *openCopy) hashRows(ctx context.Context, root relation, columns []column, places []xlog.Place) (map[xlog.Place][]int64, error) {
	values := list(columns, func(_ int, col column) string {
		return "coalesce(pg_catalog.hashtextextended(" + asText("t."+col.Name) + ", 0), 0)"
	})
	hashes := map[xlog.Place][]int64{}
	for _, leaf := range c.catalog.leaves(root.OID) {
		byTID := map[string]xlog.Place{}
		for _, p := range places {
			if p.Number == leaf.File {
				byTID[fmt.Sprintf("(%d,%d)", p.Block, p.Item)] = p
			}
		}
		if len(byTID) == 0 {
			continue
		}
		if err := c.admit(ctx, leaf); err != nil {
			return nil, err
		}
		var tid string
		var row []int64
		rows, _ := c.reader.Query(ctx, "SELECT t.ctid::text, ARRAY["+values+"] FROM ONLY "+leaf.Name+" t WHERE t.ctid = ANY ($1::text[]::tid[])", sortedKeys(byTID))
		_, err := pgx.ForEachRow(rows, []any{&tid, &row}, func() error {
			hashes[byTID[tid]] = slices.Clone(row)
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return hashes, nil
}
