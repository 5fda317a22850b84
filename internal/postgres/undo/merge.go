package undo

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
)

// merge takes the changes to one table back. It works in temporary tables on the primary, where a
// row is an array of its columns' texts:
//
//   - diff has each changed row as it was and as it became. NULL means that it did not exist.
//   - plan adds the row as it is now, what it will be next, and the reason for a conflict.
//   - next has the rows that the undo writes, with their real types.
type merge struct {
	table   relation // on the primary
	details details  // likewise

	// stored are the columns that are not generated. The first so many existed on both sides of the transaction.
	stored []column
	known  int
	key    []keyPart // nil makes the rows a multiset
	// continues an earlier undo, so a value that is as it was is no conflict. Otherwise that may be chance, as with a counter.
	continues bool
	narrowed  bool // the request leaves a column out

	// Set by each attempt.
	change    TableChange
	updated   []column
	reinserts bool // its updates are done as deletions and insertions
}

type keyPart struct {
	column
	position int // in a row's array
	operator string
}

func (m *merge) temp(name string) string {
	return fmt.Sprintf("pg_temp.holdfast_%s_%d", name, m.table.OID)
}

// commonKey returns a key that the table had then and has now, as far as columns has it.
func commonKey(then, now details, columns []column) (key []keyPart) {
	for _, u := range now.keys() {
		if !slices.ContainsFunc(then.keys(), func(earlier unique) bool { return slices.Equal(earlier.Columns, u.Columns) }) {
			continue
		}
		for i, number := range u.Columns {
			at := slices.IndexFunc(columns, func(c column) bool { return c.Number == number })
			if at >= 0 {
				key = append(key, keyPart{columns[at], at + 1, u.Operators[i]})
			}
		}
		if len(key) == len(u.Columns) {
			return key
		}
		key = nil
	}
	return nil
}

// newMerge matches the columns by their numbers. why says what keeps the table from being undone.
func newMerge(table relation, was, became, now details) (m *merge, why string) {
	m = &merge{table: table, details: now}
	var added []column
	for _, c := range now.Columns {
		a, inBefore := was.column(c.Number)
		b, inAfter := became.column(c.Number)
		switch {
		case inBefore && inAfter && (!c.holds(a) || !c.holds(b)):
			return nil, "the type of its column " + c.Name + " has changed"
		case c.Generated != "":
		case inBefore && inAfter:
			m.stored = append(m.stored, c)
		default:
			added = append(added, c)
		}
	}
	if slices.ContainsFunc(now.ForeignKeys, func(k foreignKey) bool { return k.Temporal }) {
		return nil, "it has a temporal foreign key"
	}
	if len(m.stored) == 0 {
		return nil, "none of its columns is left"
	}
	m.known, m.key = len(m.stored), commonKey(was, now, m.stored)
	m.stored = append(m.stored, added...)
	return m, ""
}

// namesIn returns columns under the names that they have in d.
func namesIn(d details, columns []column) (renamed []column) {
	for _, c := range columns {
		then, _ := d.column(c.Number)
		renamed = append(renamed, then)
	}
	return renamed
}

func element(array string, position int) string { return fmt.Sprintf("(%s)[%d]", array, position) }

// keyMatches compares the row t with an array.
func keyMatches(key []keyPart, array string) string {
	return all(key, func(_ int, k keyPart) string {
		return "t." + k.Name + " " + k.operator + " " + k.cast(element(array, k.position))
	})
}

const textArrayType = `pg_catalog.text[] COLLATE pg_catalog."C"`

func (m *merge) createStageSQL() string {
	return "CREATE TEMPORARY TABLE " + m.temp("stage") + " (is_old boolean, contested boolean, v " + textArrayType + ")"
}

func (m *merge) diffSQL() string {
	rows := `SELECT CASE WHEN n > 0 THEN v END AS was, CASE WHEN n < 0 THEN v END AS became, contested, copy
		FROM (SELECT v, sum(CASE WHEN is_old THEN 1 ELSE -1 END) AS n, bool_or(contested) AS contested FROM ` + m.temp("stage") + ` GROUP BY v) s,
			generate_series(1, abs(n)) copy`
	if m.key != nil {
		rows = `SELECT * FROM (SELECT max(v) FILTER (WHERE is_old) AS was, max(v) FILTER (WHERE NOT is_old) AS became, bool_or(contested) AS contested
			FROM ` + m.temp("stage") + " GROUP BY " + list(m.key, func(_ int, k keyPart) string { return k.cast(element("v", k.position)) }) + `) s
			WHERE was IS DISTINCT FROM became`
	}
	return "CREATE TEMPORARY TABLE " + m.temp("diff") + " AS SELECT row_number() OVER () AS id, * FROM (" + rows + ") d; DROP TABLE " + m.temp("stage") + "; ANALYZE " + m.temp("diff")
}

// excludeSQL makes the updates of one column look as if they had not happened.
func (m *merge) excludeSQL(position int) string {
	return fmt.Sprintf("UPDATE %s SET was[%d] = became[%[2]d] WHERE was IS NOT NULL AND became IS NOT NULL AND was[%[2]d] IS DISTINCT FROM became[%[2]d]", m.temp("diff"), position)
}

// matchesDiff is the condition under which the row t is that of d.
func (m *merge) matchesDiff() string {
	if m.key != nil {
		return keyMatches(m.key, "coalesce(d.was, d.became)")
	}
	return textArray(m.stored[:m.known]) + " = d.became"
}

// lockSQL keeps the rows as the plan will find them. Foreign keys may still reference them.
func (m *merge) lockSQL() string {
	return "SELECT count(*) FROM (SELECT FROM " + m.table.only() + " t WHERE EXISTS (SELECT FROM " + m.temp("diff") + " d WHERE " + m.matchesDiff() + ") FOR NO KEY UPDATE OF t) s"
}

const keyTaken, changedLater = "another row has this key now", "a later commit has changed "

// planSQL merges column by column. It leaves out the rows that are as they were already.
func (m *merge) planSQL() string {
	present := "SELECT d.*, t.tableoid AS rel, t.ctid AS tid, CASE WHEN t.ctid IS NOT NULL THEN " + textArray(m.stored) + " END AS now FROM " +
		m.temp("diff") + " d LEFT JOIN " + m.table.only() + " t ON " + m.matchesDiff()
	gone := "was IS NOT NULL"
	if m.key == nil {
		gone = "true" // a changed row cannot be told from a deleted one
		present = fmt.Sprintf(`SELECT d.*, rel, tid, now FROM %s d LEFT JOIN (SELECT *, row_number() OVER (PARTITION BY now[:%d]) AS copy
			FROM (SELECT t.tableoid AS rel, t.ctid AS tid, %s AS now FROM %s t WHERE EXISTS (SELECT FROM %[1]s d WHERE %[5]s)) t) t
			ON now[:%[2]d] = d.became AND t.copy = d.copy`, m.temp("diff"), m.known, textArray(m.stored), m.table.only(), m.matchesDiff())
	}
	merged := list(m.stored, func(i int, _ column) string {
		return fmt.Sprintf("CASE WHEN was[%d] IS DISTINCT FROM became[%[1]d] THEN was[%[1]d] ELSE now[%[1]d] END", i)
	})
	overwritten := joined(m.stored[:m.known], " ", func(i int, c column) string {
		return fmt.Sprintf("WHEN was[%d] IS DISTINCT FROM became[%[1]d] AND now[%[1]d] IS DISTINCT FROM became[%[1]d] AND (now[%[1]d] IS DISTINCT FROM was[%[1]d] OR %t) THEN %s",
			i, !m.continues, literal(changedLater+c.Name))
	})
	return fmt.Sprintf(`CREATE TEMPORARY TABLE %s ON COMMIT DROP AS SELECT * FROM (SELECT id, rel, tid, now, coalesce(was, became) AS identity,
			CASE WHEN became IS NULL THEN was WHEN was IS NOT NULL THEN ARRAY[%s] END AS next,
			CASE WHEN became IS NULL AND now[:%[3]d] = was THEN 'done'
				WHEN contested THEN 'another commit changed it during the series'
				WHEN became IS NULL THEN CASE WHEN now IS NOT NULL THEN '`+keyTaken+`' END
				WHEN now IS NULL THEN CASE WHEN %[4]s THEN %[7]s ELSE 'done' END
				WHEN was IS NULL THEN CASE WHEN now[:%[3]d] <> became THEN 'this new row has changed since' END
				%[5]s END AS conflict
		FROM (%[6]s OFFSET 0) r OFFSET 0) p WHERE conflict IS DISTINCT FROM 'done' AND (conflict IS NOT NULL OR next IS DISTINCT FROM now);
		ANALYZE %[1]s`, m.temp("plan"), merged, m.known, gone, overwritten, present, literal(m.goneReason()))
}

func (m *merge) goneReason() string {
	if m.key == nil {
		return "it has been changed or deleted since"
	}
	return "a later commit has deleted it"
}

// The columns that next has besides the table's own.
const idColumn, isNewColumn = `"holdfast id"`, `"holdfast is new"`

// nextSQL gives a column that was added since the value that the other rows got, or else its default.
func (m *merge) nextSQL() string {
	values := list(m.stored, func(i int, c column) string {
		value := c.cast(element("next", i))
		if initial := cmp.Or(c.Missing, c.Default); i > m.known && initial != "" && !c.fromSequence() {
			value = "CASE WHEN tid IS NULL THEN " + c.cast(initial) + " ELSE " + value + " END"
		}
		return value + " AS " + c.Name
	})
	generated := ""
	for _, c := range m.details.Columns {
		if c.Generated != "" {
			generated += ", " + c.cast(c.Default) + " AS " + c.Name
		}
	}
	return fmt.Sprintf(`CREATE TEMPORARY TABLE %s ON COMMIT DROP AS SELECT *%s FROM (SELECT id AS %s, tid IS NULL AS %s, %s FROM %s WHERE conflict IS NULL AND next IS NOT NULL) r;
		ANALYZE %[1]s`, m.temp("next"), generated, idColumn, isNewColumn, values, m.temp("plan"))
}

// arriving selects the rows that the undo writes.
func (m *merge) arriving() string {
	return "SELECT * FROM " + m.temp("next") + " n WHERE NOT EXISTS (SELECT FROM " + m.temp("plan") + " p WHERE p.id = n." + idColumn + " AND p.conflict IS NOT NULL)"
}

// replaces is the condition under which the plan's row p deletes or updates the row t.
const replaces = "p.conflict IS NULL AND p.rel = t.tableoid AND p.tid = t.ctid"

// stays is the condition under which the undo leaves the row t alone.
func (m *merge) stays() string {
	return "NOT EXISTS (SELECT FROM " + m.temp("plan") + " p WHERE " + replaces + ")"
}

// count fills m.change and m.updated, and returns some conflicts.
func (m *merge) count(ctx context.Context, tx pgx.Tx) ([]Conflict, error) {
	const isUpdate = "conflict IS NULL AND tid IS NOT NULL AND next IS NOT NULL"
	differs := list(m.stored[:m.known], func(i int, _ column) string {
		return fmt.Sprintf("coalesce(bool_or(next[%d] IS DISTINCT FROM now[%[1]d]) FILTER (WHERE %s), false)", i, isUpdate)
	})
	var changed []bool
	m.change, m.updated = TableChange{Table: m.table.Name}, nil
	err := tx.QueryRow(ctx, `SELECT count(*) FILTER (WHERE conflict IS NULL AND tid IS NULL), count(*) FILTER (WHERE conflict IS NULL AND next IS NULL),
		count(*) FILTER (WHERE `+isUpdate+`), count(conflict), ARRAY[`+differs+`] FROM `+m.temp("plan")).
		Scan(&m.change.PutBack, &m.change.Remove, &m.change.Restore, &m.change.Conflicts, &changed)
	if err != nil {
		return nil, err
	}
	for i, c := range m.stored[:m.known] {
		if changed[i] {
			m.updated, m.change.Columns = append(m.updated, c), append(m.change.Columns, c.Name)
		}
	}
	key := "''"
	if m.key != nil {
		key = literal("("+list(m.key, func(_ int, k keyPart) string { return k.Name })+")=(") + " || left(concat_ws(', ', " +
			list(m.key, func(_ int, k keyPart) string { return element("identity", k.position) }) + "), 200) || ')'"
	}
	rows, _ := tx.Query(ctx, fmt.Sprintf("SELECT %s, %s, conflict FROM %s WHERE conflict IS NOT NULL ORDER BY id LIMIT %d", literal(m.table.Name), key, m.temp("plan"), ListedConflicts))
	return pgx.CollectRows(rows, pgx.RowToStructByPos[Conflict])
}

// statement must change so many rows.
type statement struct {
	sql  string
	rows int64
}

// statements delete first and insert last, so that no unique value is there twice.
func (m *merge) statements() []statement {
	insert := func(columns []column, condition string) string {
		return fmt.Sprintf("INSERT INTO %s (%s) OVERRIDING SYSTEM VALUE SELECT %[2]s FROM (%s) n WHERE %s", m.table.Name, names(columns), m.arriving(), condition)
	}
	remove := "DELETE FROM " + m.table.only() + " t USING " + m.temp("plan") + " p WHERE " + replaces
	all := []statement{{remove + " AND p.next IS NULL", m.change.Remove}}
	if m.reinserts {
		all = append(all, statement{remove + " AND p.next IS NOT NULL", m.change.Restore}, statement{insert(m.stored, "NOT "+isNewColumn), m.change.Restore})
	} else {
		set := list(m.updated, func(_ int, c column) string { return c.Name + " = n." + c.Name })
		all = append(all, statement{fmt.Sprintf("UPDATE %s t SET %s FROM %s p, %s n WHERE %s AND n.%s = p.id",
			m.table.only(), set, m.temp("plan"), m.temp("next"), replaces, idColumn), m.change.Restore})
	}
	given := slices.Concat(m.stored[:m.known], slices.DeleteFunc(slices.Clone(m.stored[m.known:]), column.fromSequence))
	all = append(all, statement{insert(given, isNewColumn), m.change.PutBack})
	return slices.DeleteFunc(all, func(s statement) bool { return s.rows == 0 })
}

// reviewSQL is a query for one statement for each row.
func (m *merge) reviewSQL() string {
	known := m.stored[:m.known]
	equation := func(array string, position int, c column) string {
		return literal(c.Name+" = ") + " || quote_nullable(" + element(array, position) + ")"
	}
	where := list(m.key, func(_ int, k keyPart) string { return equation("now", k.position, k.column) })
	if m.key == nil {
		where = "'ctid = ' || quote_literal(tid) || ' AND tableoid = ' || rel"
	}
	set := list(known, func(i int, c column) string {
		return fmt.Sprintf("CASE WHEN next[%d] IS DISTINCT FROM now[%[1]d] THEN %s END", i, equation("next", i, c))
	})
	return fmt.Sprintf(`SELECT CASE WHEN next IS NULL THEN %s || %s
			WHEN tid IS NOT NULL THEN %s || array_to_string(ARRAY[%s], ', ') || %[2]s
			ELSE %[5]s || array_to_string(ARRAY(SELECT quote_nullable(v) FROM unnest(next) v), ', ') || ')' END || ';'
		FROM %s WHERE conflict IS NULL ORDER BY next IS NOT NULL, tid IS NULL, id`,
		literal("DELETE FROM "+m.table.only()), "' WHERE ' || array_to_string(ARRAY["+where+"], ' AND ')", literal("UPDATE "+m.table.only()+" SET "), set,
		literal("INSERT INTO "+m.table.Name+" ("+names(known)+") OVERRIDING SYSTEM VALUE VALUES ("), m.temp("plan"))
}
