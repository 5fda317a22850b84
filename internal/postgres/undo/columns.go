package undo

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/postgres/unprivileged"
)

// repair brings back the columns and checks that a table has lost.
type repair struct {
	table   relation // on the primary
	columns []column
	checks  []check

	key   []keyPart // the first elements of a staged row, before the values of columns
	rows  int64     // on the primary, those that get values back
	exact bool      // every row is among them
}

func (r *repair) temp() string { return fmt.Sprint("pg_temp.holdfast_columns_", r.table.OID) }

// filled returns the columns whose values come from the copy.
func (r *repair) filled() []column {
	return slices.DeleteFunc(slices.Clone(r.columns), func(c column) bool { return c.Generated != "" })
}

// lostParts returns what a table has in was and lacks in is. A check that is not validated has an entry of its own in a dump.
func lostParts(was, is details) (columns []column, checks []check) {
	columns = slices.DeleteFunc(slices.Clone(was.Columns), func(c column) bool {
		_, kept := is.column(c.Number)
		return kept
	})
	checks = slices.DeleteFunc(slices.Clone(was.Checks), func(c check) bool {
		return !c.Validated || slices.ContainsFunc(is.Checks, func(kept check) bool { return kept.OID == c.OID })
	})
	return columns, checks
}

// withoutParts removes the lines of columns and checks from a dump's CREATE TABLE, and all commas at the ends of lines.
func withoutParts(text string, columns []column, checks []check) (rest string) {
	for line := range strings.SplitSeq(text, "\n") {
		isColumn := slices.ContainsFunc(columns, func(c column) bool { return strings.HasPrefix(line, "    "+c.Name+" ") })
		isCheck := slices.ContainsFunc(checks, func(c check) bool { return strings.HasPrefix(line, "    CONSTRAINT "+c.Name+" ") })
		if !isColumn && !isCheck {
			rest += strings.TrimSuffix(line, ",") + "\n"
		}
	}
	return rest
}

// newRepair returns why the parts cannot come back, if so.
func newRepair(table relation, was, now details, columns []column, checks []check) (r *repair, why string) {
	r = &repair{table: table, columns: columns, exact: true}
	for _, c := range checks {
		if slices.ContainsFunc(now.Checks, func(other check) bool { return other.Name == c.Name }) {
			return nil, "another constraint has the name " + c.Name + " now"
		}
		if c.Local {
			r.checks = append(r.checks, c)
		}
	}
	for _, c := range columns {
		if slices.ContainsFunc(now.Columns, func(other column) bool { return other.Name == c.Name }) {
			return nil, "another column has the name " + c.Name + " now: rename that one first"
		}
		if c.Identity != "" {
			return nil, c.Name + " was an identity column"
		}
	}
	if len(r.filled()) == 0 {
		return r, ""
	}
	r.key = commonKey(was, now, now.Columns)
	for i := range r.key {
		r.key[i].position = i + 1
	}
	if r.key == nil {
		return nil, "the table has no key by which to find its rows"
	}
	return r, ""
}

// stageRepair brings the values of the dropped columns to the primary.
func (u *Undo) stageRepair(ctx context.Context, r *repair, was details) error {
	if err := unprivileged.Admit(ctx, u.live.admin, []uint32{r.table.OID}); err != nil || r.key == nil {
		return err
	}
	var key []column
	for _, k := range r.key {
		key = append(key, k.column)
	}
	if _, err := u.live.writer.Exec(ctx, "CREATE TEMPORARY TABLE "+r.temp()+" (v "+textArrayType+")"); err != nil {
		return err
	}
	c := u.copies[before]
	for _, leaf := range c.catalog.leaves(r.table.OID) {
		if err := c.admit(ctx, leaf); err != nil {
			return err
		}
		if err := c.send(ctx, "SELECT "+textArray(append(namesIn(was, key), r.filled()...))+" FROM ONLY "+leaf.Name+" t", u.live.writer, r.temp()); err != nil {
			return err
		}
	}
	if _, err := u.live.writer.Exec(ctx, "ANALYZE "+r.temp()); err != nil {
		return err
	}
	err := u.live.writer.QueryRow(ctx, "SELECT count(s.v), count(s.v) = count(*) FROM "+r.table.only()+" t LEFT JOIN "+r.temp()+" s ON "+keyMatches(r.key, "s.v")).Scan(&r.rows, &r.exact)
	for _, c := range r.filled() {
		if c.NotNull && !r.canRequire(c) {
			u.notUndone("NOT NULL on the column %s of %s, because newer rows have no value for it", c.Name, r.table.Name)
		}
	}
	return err
}

// canRequire reports whether every row will have a value.
func (r *repair) canRequire(c column) bool {
	return r.exact || c.Generated != "" || c.Default != "" && !c.fromSequence()
}

// addSteps leave a default with a sequence to its own entry in the dump.
func (r *repair) addSteps() (steps []step) {
	for _, c := range r.columns {
		definition := c.Name + " " + c.Type + c.Collate
		switch {
		case c.Inherited:
			continue
		case c.Generated == "s":
			definition += " GENERATED ALWAYS AS (" + c.Default + ") STORED"
		case c.Generated != "":
			definition += " GENERATED ALWAYS AS (" + c.Default + ") VIRTUAL"
		case c.Default != "" && !c.fromSequence():
			definition += " DEFAULT " + c.Default
		}
		steps = append(steps, r.table.step("ALTER TABLE "+r.table.Name+" ADD COLUMN "+definition))
	}
	return steps
}

func (r *repair) fillSteps() []step {
	if r.key == nil {
		return nil
	}
	set := list(r.filled(), func(i int, c column) string { return c.Name + " = " + c.cast(element("s.v", len(r.key)+i)) })
	equation := func(name string, position int) string {
		return literal(name+" = ") + " || quote_nullable(" + element("v", position) + ")"
	}
	review := fmt.Sprintf("SELECT %s || array_to_string(ARRAY[%s], ', ') || ' WHERE ' || array_to_string(ARRAY[%s], ' AND ') || ';' FROM %s",
		literal("UPDATE "+r.table.only()+" SET "), list(r.filled(), func(i int, c column) string { return equation(c.Name, len(r.key)+i) }),
		list(r.key, func(i int, k keyPart) string { return equation(k.Name, i) }), r.temp())
	return []step{{sql: "UPDATE " + r.table.only() + " t SET " + set + " FROM " + r.temp() + " s WHERE " + keyMatches(r.key, "s.v"), review: review}}
}

func (r *repair) constraintSteps() (steps []step) {
	for _, c := range r.columns {
		if c.NotNull && r.canRequire(c) {
			steps = append(steps, r.table.step("ALTER TABLE "+r.table.Name+" ALTER COLUMN "+c.Name+" SET NOT NULL"))
		}
	}
	for _, c := range r.checks {
		steps = append(steps, r.table.step("ALTER TABLE "+r.table.Name+" ADD CONSTRAINT "+c.Name+" "+c.Definition))
	}
	return steps
}
