package undo

import (
	"context"
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/postgres/unprivileged"
)

// isReplaced reports whether the transaction gave a relation another file, as TRUNCATE does.
func (u *Undo) isReplaced(oid uint32) bool {
	was, existed := u.copies[before].catalog[oid]
	is, exists := u.copies[after].catalog[oid]
	return existed && exists && was.File != is.File
}

// changedTables returns the tables whose rows differ between the copies, by the tops of their partitions.
// It notes the other relations that differ.
func (u *Undo) changedTables() []relation {
	was, is := u.copies[before].catalog, u.copies[after].catalog
	roots := map[uint32]bool{}
	for _, r := range was.sorted(func(r relation) bool { return is[r.OID].OID != 0 }) {
		replaced := u.isReplaced(r.OID)
		switch isChanged := u.trace.touches(r.File) || u.trace.touches(is[r.OID].File) || replaced && !u.request.isSeries(); {
		case !isChanged:
		case r.Name == "pg_catalog.pg_largeobject", r.Name == "pg_catalog.pg_largeobject_metadata":
			u.notUndone("the changes to large objects")
		case r.Kind == "m":
			u.notUndone("the refresh of the materialized view %s", r.Name)
		case !r.isTable():
		case r.Unlogged:
			u.notUndone("the rows of the unlogged table %s, which no backup holds", r.Name)
		case replaced && u.request.isSeries():
			u.notUndone("the rows of %s, which was truncated or rewritten during the series", r.Name)
			roots[r.Root] = false
		case r.Root != is[r.OID].Root:
			u.notUndone("the rows of %s, which was attached or detached", r.Name)
		default:
			_, known := roots[r.Root]
			roots[r.Root] = roots[r.Root] || !known
		}
	}
	return was.sorted(func(r relation) bool { return roots[r.OID] })
}

// wants reports whether a part is still to be undone, and notes it otherwise. table is of the copy before.
func (u *Undo) wants(table relation, part string) bool {
	root := u.copies[before].catalog[table.Root]
	u.involved = append(u.involved, table, root)
	if !u.request.isSeries() && u.noteUndone(u.request.XID, part, table.Name) {
		return false
	}
	if !u.request.selects(table, root) {
		u.plan.LeftOut = appendNew(u.plan.LeftOut, table.Name)
		return false
	}
	return true
}

// stageTables brings the difference of each changed table to the primary.
func (u *Undo) stageTables(ctx context.Context) error {
	for _, table := range u.changedTables() {
		if !u.wants(table, rowsPart(table.OID)) {
			continue
		}
		u.sources.Progress("reading " + table.Name)
		if err := u.stageTable(ctx, table); err != nil {
			return fmt.Errorf("compare the rows of %s: %w", table.Name, err)
		}
	}
	return nil
}

// describe returns a table's details in both copies and on the primary.
func (u *Undo) describe(ctx context.Context, table uint32) (then [2]details, now details, err error) {
	for s, c := range u.copies {
		if then[s], err = readDetails(ctx, c.admin, table); err != nil {
			return then, now, err
		}
	}
	now, err = readDetails(ctx, u.live.admin, table)
	return then, now, err
}

func (u *Undo) stageTable(ctx context.Context, table relation) error {
	live, exists := u.live.catalog[table.OID]
	if !exists {
		u.notUndone("the rows of %s, which was dropped since", table.Name)
		return nil
	}
	then, now, err := u.describe(ctx, table.OID)
	if err != nil {
		return err
	}
	m, why := newMerge(live, then[before], then[after], now)
	if live.Root != live.OID {
		why = "it has become a partition"
	}
	if why != "" {
		u.notUndone("the rows of %s, because %s", table.Name, why)
		return nil
	}
	related := []uint32{table.OID}
	for _, k := range now.ForeignKeys {
		related = append(related, k.Child.OID, k.Parent.OID)
	}
	for _, t := range now.Triggers {
		related = append(related, t.Table)
	}
	if err := unprivileged.Admit(ctx, u.live.admin, related); err != nil {
		return err
	}
	if _, err := u.live.writer.Exec(ctx, m.createStageSQL()); err != nil {
		return err
	}
	for s := range u.copies {
		if err := u.stageSide(ctx, m, side(s), namesIn(then[s], m.stored[:m.known])); err != nil {
			return err
		}
	}
	u.merges = append(u.merges, m)
	m.continues = slices.ContainsFunc(u.xids, func(xid uint32) bool { return u.found.undone[undonePart{xid, someRowsPart(table.OID)}] != 0 })
	if _, err := u.live.writer.Exec(ctx, m.diffSQL()); err != nil {
		return err
	}
	if len(u.request.Columns) > 0 && table.OID == u.lead && m.key != nil {
		if _, err := u.live.writer.Exec(ctx, m.settleSQL(u.request.namesColumn)); err != nil {
			return err
		}
	}
	return u.excludeColumns(ctx, m)
}

func (u *Undo) excludeColumns(ctx context.Context, m *merge) error {
	for i, c := range m.stored[:m.known] {
		name := m.table.Name + "." + c.Name
		u.columns = append(u.columns, name)
		if !slices.ContainsFunc(u.request.ExcludeColumns, func(typed string) bool { return fits(name, typed) }) {
			continue
		}
		tag, err := u.live.writer.Exec(ctx, m.excludeSQL(i+1))
		if err != nil {
			return err
		}
		if tag.RowsAffected() > 0 {
			m.narrowed, u.plan.LeftOut = true, append(u.plan.LeftOut, "the updates of "+name)
		}
	}
	return nil
}

func (u *Undo) stageSide(ctx context.Context, m *merge, s side, columns []column) error {
	c := u.copies[s]
	for _, leaf := range c.catalog.leaves(m.table.OID) {
		// A partition that the transaction dropped comes back as a table. One that it created has only its rows.
		_, survives := u.copies[after].catalog[leaf.OID]
		if !survives || !u.isReplaced(leaf.OID) && !u.trace.files[s][leaf.File] {
			continue
		}
		query := fmt.Sprintf("SELECT %t, false, %s FROM ONLY %s t", s == before, textArray(columns), leaf.Name)
		if !u.isReplaced(leaf.OID) {
			query = fmt.Sprintf("SELECT %t, p.contested, %s FROM ONLY %s t JOIN pg_temp.places p ON p.file = %d AND p.tid = t.ctid",
				s == before, textArray(columns), leaf.Name, leaf.File)
			if s == after { // the place of an insertion that lost a race may have been used again
				query += " AND p.xid = t.xmin"
			}
		}
		if err := c.admit(ctx, leaf); err != nil {
			return err
		}
		if err := c.send(ctx, query, u.live.writer, m.temp("stage")); err != nil {
			return err
		}
	}
	return nil
}

// checkNames refuses a name in the request that fits none of the transaction's tables.
func (u *Undo) checkNames() error {
	for _, typed := range u.request.ExcludeColumns {
		if len(u.columns) > 0 && !slices.ContainsFunc(u.columns, func(name string) bool { return fits(name, typed) }) {
			return refuse("no table that %s changed has a column named %s: check --exclude-column", u.plan.Subject(), typed)
		}
	}
	for _, name := range slices.Concat(u.request.Tables, u.request.ExcludeTables) {
		if slices.ContainsFunc(u.involved, func(r relation) bool { return r.isNamed(name) }) || len(u.plan.AlreadyUndone) > 0 {
			continue
		}
		var changed []string
		for _, r := range u.involved {
			changed = appendNew(changed, r.Name)
		}
		return refuse("%s changed no table named %s: choose from %s", u.plan.Subject(), name, list(changed, func(_ int, name string) string { return name }))
	}
	return nil
}

func appendNew[T comparable](items []T, item T) []T {
	if slices.Contains(items, item) {
		return items
	}
	return append(items, item)
}
