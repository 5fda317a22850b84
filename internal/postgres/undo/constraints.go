package undo

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
)

// No trigger fires during an undo, so PostgreSQL checks neither foreign keys nor deferrable constraints.
// This file checks all constraints on the tables as they will be, and marks the rows that break one.

// markSQL marks the plan's rows whose IDs a query returns.
func (m *merge) markSQL(reason, ids string) string {
	return "UPDATE " + m.temp("plan") + " SET conflict = " + literal(reason) + " WHERE conflict IS NULL AND id IN (" + ids + ")"
}

// rowRules returns the statements for the constraints that concern one row.
func (m *merge) rowRules() (rules []string) {
	breaking := func(condition string) string {
		return "SELECT " + idColumn + " FROM " + m.temp("next") + " WHERE " + condition
	}
	for i, c := range m.stored {
		if getsNumber := i >= m.known && c.fromSequence(); c.NotNull && !getsNumber {
			reason := c.Name + " must not be NULL"
			if i >= m.known {
				reason = "the newer column " + reason + ": give it a default for the undo"
			}
			rules = append(rules, m.markSQL(reason, breaking("pg_catalog.num_nulls("+c.Name+") = 1")))
		}
	}
	for _, c := range m.details.Checks {
		rules = append(rules, m.markSQL("it would break the check "+c.Name, breaking("NOT ("+c.Expression+")")))
	}
	return rules
}

// indexed selects an index's values as k1, k2 and so on.
func (u unique) indexed(id, from string) string {
	values := list(u.Expressions, func(i int, e string) string { return fmt.Sprint(e, " AS k", i) })
	return "(SELECT " + id + " AS id, " + values + " FROM " + from + " AND " + u.Predicate + ")"
}

// collides compares the values of a and b.
func (u unique) collides() string {
	return all(u.Operators, func(i int, operator string) string {
		if u.NullsEqual {
			return fmt.Sprintf("(a.k%d %s b.k%[1]d OR pg_catalog.num_nulls(a.k%[1]d, b.k%[1]d) = 2)", i, operator)
		}
		return fmt.Sprintf("a.k%d %s b.k%[1]d", i, operator)
	})
}

func (m *merge) isKey(u unique) bool {
	return slices.EqualFunc(m.key, u.Columns, func(k keyPart, number int) bool { return k.Number == number }) && !u.Excludes
}

// uniqueRules leaves out the key, which the plan has checked.
func (m *merge) uniqueRules() (rules []string) {
	for _, u := range slices.DeleteFunc(slices.Clone(m.details.Uniques), m.isKey) {
		arriving := u.indexed(idColumn, "("+m.arriving()+") t WHERE true")
		for _, others := range []string{u.indexed("0", m.table.only()+" t WHERE "+m.stays()), arriving} {
			rules = append(rules, m.markSQL("it would collide with another row in "+u.Name,
				"SELECT id FROM "+arriving+" a WHERE EXISTS (SELECT FROM "+others+" b WHERE a.id <> b.id AND "+u.collides()+")"))
		}
	}
	return rules
}

// needsReinserts reports whether an UPDATE cannot do the job. It checks a unique index after each row,
// and cannot set an identity column.
func (m *merge) needsReinserts(ctx context.Context, tx pgx.Tx) (needed bool, err error) {
	if slices.ContainsFunc(m.updated, func(c column) bool { return c.Identity == "a" }) {
		return true, nil
	}
	for _, u := range m.details.Uniques {
		if u.Deferrable || m.isKey(u) || m.change.Restore < 2 {
			continue
		}
		written := u.indexed(idColumn, "("+m.arriving()+") t WHERE NOT "+isNewColumn)
		present := u.indexed(idColumn, "(SELECT p.id AS "+idColumn+", t.* FROM "+m.table.only()+" t JOIN "+m.temp("plan")+" p ON "+replaces+" AND p.next IS NOT NULL) t WHERE true")
		err := tx.QueryRow(ctx, "SELECT count(*) > 0 FROM "+written+" a JOIN "+present+" b ON a.id <> b.id AND "+u.collides()).Scan(&needed)
		if err != nil || needed {
			return needed, err
		}
	}
	return false, nil
}

// keyEnd is one end of a foreign key. merge is nil for a table that the undo does not change.
type keyEnd struct {
	keySide
	table relation
	merge *merge
}

func (u *Undo) keyEnd(s keySide) keyEnd {
	table := u.live.catalog[s.OID]
	end := keyEnd{keySide: s, table: table}
	if i := slices.IndexFunc(u.merges, func(m *merge) bool { return m.table.OID == table.Root }); i >= 0 {
		end.merge = u.merges[i]
	}
	return end
}

// staying and arriving return a query for the rows t that meet a condition after the undo.
func (e keyEnd) staying(condition string) string {
	if e.merge != nil {
		condition += " AND " + e.merge.stays()
	}
	return "SELECT FROM " + e.table.only() + " t WHERE " + condition
}

func (e keyEnd) arriving(condition string) string {
	if e.merge == nil {
		return "SELECT WHERE false"
	}
	return "SELECT FROM (" + e.merge.arriving() + ") t WHERE " + e.Bound + " AND " + condition
}

// displaced returns a query for the keys of the rows that cannot come back because other rows have those keys now, or "".
func (e keyEnd) displaced() string {
	if e.merge == nil {
		return ""
	}
	var values []string
	for i, c := range e.merge.stored[:e.merge.known] {
		if slices.Contains(e.Columns, c.Name) {
			values = append(values, c.cast(element("next", i+1))+" AS "+c.Name)
		}
	}
	if len(values) < len(e.Columns) {
		return ""
	}
	return "SELECT " + strings.Join(values, ", ") + " FROM " + e.merge.temp("plan") + " WHERE conflict = " + literal(keyTaken)
}

// foreignKeyRules returns the statements for one key. With locks, what they find stays so until the commit.
func (u *Undo) foreignKeyRules(k foreignKey, locks bool) (rules []string) {
	child, parent := u.keyEnd(k.Child), u.keyEnd(k.Parent)
	references := func(childRow, parentRow string) string {
		return all(k.Operators, func(i int, operator string) string {
			return parentRow + "." + parent.Columns[i-1] + " " + operator + " " + childRow + "." + child.Columns[i-1]
		})
	}
	isSame := func(e keyEnd, a, b string) string {
		return all(e.Columns, func(_ int, name string) string { return asText(a+"."+name) + " = " + asText(b+"."+name) })
	}
	if m := child.merge; m != nil {
		lock := ""
		if locks {
			lock = " FOR KEY SHARE OF t"
		}
		// A row that keeps its reference is the parent's concern.
		rules = append(rules, m.markSQL("it references a row that "+parent.table.Name+" lacks ("+k.Name+")", fmt.Sprintf(`SELECT %s FROM (SELECT * FROM (%s) r WHERE %s
				AND pg_catalog.num_nulls(%s) = 0 AND NOT EXISTS (SELECT FROM %s p JOIN %s t ON %s WHERE p.id = r.%[1]s AND %[8]s) AND NOT EXISTS (%[9]s) OFFSET 0) r
			WHERE NOT EXISTS (%[10]s)`, idColumn, m.arriving(), child.Bound, list(child.Columns, func(_ int, name string) string { return name }),
			m.temp("plan"), child.table.only(), replaces, isSame(child, "r", "t"), parent.arriving(references("r", "t")), parent.staying(references("r", "t"))+lock)))
	}
	if displaced := parent.displaced(); child.merge != nil && displaced != "" {
		rules = append(rules, child.merge.markSQL("the row of "+parent.table.Name+" that it references is in conflict ("+k.Name+")",
			"SELECT "+idColumn+" FROM ("+child.merge.arriving()+") r WHERE "+child.Bound+" AND EXISTS (SELECT FROM ("+displaced+") t WHERE "+references("r", "t")+")"))
	}
	if m := parent.merge; m != nil {
		vanishing := fmt.Sprintf("SELECT p.id AS %s, %s FROM %s t JOIN %s p ON %s WHERE NOT EXISTS (SELECT FROM (%s) n WHERE %s)", idColumn,
			list(parent.Columns, func(_ int, name string) string { return "t." + name }), parent.table.only(), m.temp("plan"), replaces, m.arriving(), isSame(parent, "n", "t"))
		if locks {
			rules = append(rules, "SELECT count(*) FROM ("+vanishing+" FOR UPDATE OF t) r")
		}
		for _, children := range []string{child.staying(references("t", "r")), child.arriving(references("t", "r"))} {
			rules = append(rules, m.markSQL("rows of "+child.table.Name+" reference it ("+k.Name+")", "SELECT "+idColumn+" FROM ("+vanishing+") r WHERE EXISTS ("+children+")"))
		}
	}
	return rules
}

// wholeRule keeps an update in a table without a key together: it is a removal and an insertion that cannot be paired.
func (m *merge) wholeRule() []string {
	if m.key != nil {
		return nil
	}
	return []string{m.markSQL("the table has no key, and another of its rows is in conflict", fmt.Sprintf(`SELECT id FROM %s
		WHERE (SELECT count(conflict) > 0 AND bool_or(next IS NULL) AND bool_or(next IS NOT NULL) FROM %[1]s)`, m.temp("plan")))}
}

// markConflicts repeats the rules until none marks a row, because a row that is left out can break others.
func (u *Undo) markConflicts(ctx context.Context, tx pgx.Tx, locks bool) error {
	var once, repeated []string
	for _, m := range u.merges {
		once = append(once, m.rowRules()...)
		repeated = slices.Concat(repeated, m.uniqueRules(), m.wholeRule())
		for _, k := range m.details.ForeignKeys {
			repeated = append(repeated, slices.DeleteFunc(u.foreignKeyRules(k, locks), func(rule string) bool { return slices.Contains(repeated, rule) })...)
		}
	}
	for rules, marked := slices.Concat(once, repeated), true; marked; rules = repeated {
		marked = false
		for _, rule := range rules {
			tag, err := tx.Exec(ctx, rule)
			if err != nil {
				return fmt.Errorf("check the constraints: %w", err)
			}
			marked = marked || tag.Update() && tag.RowsAffected() > 0
		}
	}
	return nil
}
