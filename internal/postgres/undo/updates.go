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

// This file tells the updates of a series from the application's, by the columns that they changed.

// chooseUpdates returns the transactions of the series. suspects are the rows that it changed among other writers.
func (u *Undo) chooseUpdates(ctx context.Context, lead relation, rows []*lineage) (members map[uint32]bool, suspects map[*lineage]bool, err error) {
	changed, columns, err := u.changedColumns(ctx, lead, rows)
	if err != nil {
		return nil, nil, err
	}
	for _, typed := range u.request.Columns {
		if !slices.ContainsFunc(columns, func(c column) bool { return fits(c.Name, typed) }) {
			return nil, nil, refuse("%s has no column %s: choose from %s", lead.Name, typed, names(columns))
		}
	}
	tables := u.tablesByTransaction(u.copies[before].catalog.byFile())
	if len(u.request.Columns) == 0 {
		members, suspects = likeMostUpdates(changed, columns, tables)
	} else {
		members, suspects = updatesOf(changed, columns, u.request.namesColumn)
	}
	others := maps.Clone(changed)
	maps.DeleteFunc(others, func(l *lineage, _ columnSet) bool { return members[l.xids[0]] || suspects[l] })
	if isClear := 10*len(others) < len(changed); !isClear && len(u.request.Columns) == 0 {
		return nil, nil, refuse("the updates of %s in that time are of several kinds:\n%sName a column that only the mistake changed, with --column NAME", lead.Name, kindsText(changed, columns))
	}
	if len(others) > 0 {
		u.plan.Notes = append(u.plan.Notes, "These other updates of "+lead.Name+" in that time stay:\n"+strings.TrimSuffix(kindsText(others, columns), "\n"))
	}
	writesElsewhere := slices.ContainsFunc(sortedKeys(members), func(xid uint32) bool { return len(tables[xid]) > 1 })
	if len(u.request.Columns) > 0 && len(suspects) > 0 && (writesElsewhere || len(members) == 0) {
		u.notUndone("what the series did to other tables, for the %d rows of %s that other commits changed too", len(suspects), lead.Name)
	}
	return members, suspects, nil
}

func (q Request) namesColumn(c column) bool {
	return slices.ContainsFunc(q.Columns, func(typed string) bool { return fits(c.Name, typed) })
}

// updatesOf chooses the updates that changed any of the named columns.
func updatesOf(changed map[*lineage]columnSet, columns []column, isNamed func(column) bool) (members map[uint32]bool, suspects map[*lineage]bool) {
	members, suspects = map[uint32]bool{}, map[*lineage]bool{}
	for l, set := range changed {
		switch {
		case !slices.ContainsFunc(set.of(columns), isNamed):
		case len(l.xids) == 1:
			members[l.xids[0]] = true
		default:
			suspects[l] = true
		}
	}
	return members, suspects
}

// settleSQL takes only the named columns back in the rows that had several writers. Whoever changed those belongs to the series.
func (m *merge) settleSQL(isNamed func(column) bool) string {
	values := list(m.stored[:m.known], func(i int, c column) string {
		if isNamed(c) {
			return element("was", i)
		}
		return element("became", i)
	})
	return "UPDATE " + m.temp("diff") + " SET contested = false, was = ARRAY[" + values + "] WHERE contested AND was IS NOT NULL AND became IS NOT NULL"
}

// kindsText has a line for each of the five most frequent sets of columns.
func kindsText(changed map[*lineage]columnSet, columns []column) (text string) {
	counts := map[columnSet]int{}
	for _, set := range changed {
		counts[set]++
	}
	sets := sortedKeys(counts)
	slices.SortStableFunc(sets, func(a, b columnSet) int { return cmp.Compare(counts[b], counts[a]) })
	for _, set := range sets[:min(len(sets), 5)] {
		text += fmt.Sprintf("  %s (rows: %d)\n", names(set.of(columns)), counts[set])
	}
	return text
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
