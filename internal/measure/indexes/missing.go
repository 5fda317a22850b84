package indexes

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// These thresholds leave room below a fivefold gain. DESIGN.md explains them.
const (
	largeRows, largePages = 10000, 100
	// An index pays if a lookup finds at most this many rows for each page that the scan reads.
	matchesPerPage = 0.1
	// mostColumns and widestColumn keep an index small. A B-tree also refuses long values.
	mostColumns, widestColumn = 3, 200
	// fewestCheckedRows have been read by the checks of a foreign key that is worth an index.
	fewestCheckedRows = 1e6
)

// column has a column's statistics, and none of its values.
type column struct {
	Table  uint32
	Name   string // not quoted
	Quoted string
	Text   bool
	// Sortable means that its type has a B-tree operator class that is known to serve its comparisons.
	Sortable bool
	// Unbounded text can be longer than the 2.7 kB that a B-tree takes. Ordered values follow the order of the table's pages.
	Unbounded, Ordered bool
	Width              float64
	Nulls              float64 // as a share of the rows
	// Share of the rows has the same value as a random row. Frequent values weigh more, as they do in lookups.
	Share float64
}

func (t *table) isLarge() bool {
	return t.rows() >= largeRows && t.pages() >= largePages && !t.Extension &&
		!slices.ContainsFunc(t.leaves(), func(leaf *table) bool { return leaf.Foreign })
}

// column returns the statistics of a column that an index can have. Those of partitions are weighted by their rows.
func (t *table) column(name string) (all column, indexable bool) {
	var rows float64
	for _, leaf := range t.leaves() {
		if c, analyzed := leaf.columns[name]; analyzed && leaf.Rows > 0 {
			c.Share, c.Nulls, c.Width = all.Share+c.Share*leaf.Rows, all.Nulls+c.Nulls*leaf.Rows, max(all.Width, c.Width)
			all, rows = c, rows+leaf.Rows
		}
	}
	if rows < t.rows()/2 {
		return column{}, false
	}
	all.Share, all.Nulls = all.Share/rows, all.Nulls/rows
	return all, all.Sortable && all.Width <= widestColumn
}

// hasIndex reports whether an index of the table or of a partition begins with these keys, in any
// order. An invalid one counts, because it is being built or has its own finding.
func (t *table) hasIndex(keys ...string) bool {
	begins := func(i *index) bool {
		complete := i.Predicate == "" || i.Predicate == "("+i.Keys[0].Column+" IS NOT NULL)"
		return complete && len(i.Keys) >= len(keys) && !slices.ContainsFunc(i.Keys[:len(keys)], func(k key) bool {
			return !slices.Contains(keys, withoutCast.Replace(k.Column))
		})
	}
	return slices.ContainsFunc(t.leaves(), func(leaf *table) bool { return slices.ContainsFunc(leaf.indexes, begins) })
}

// withoutCast turns lower((email)::text), as Postgres prints it for a varchar, into lower(email).
var withoutCast = strings.NewReplacer("((", "(", ")::text)", ")")

// An indexKey is a part of an index to advise.
type indexKey struct {
	column
	function   string
	descending bool
	ranged     bool // it is read in its order
	hashed     bool // it is compared only for equality, and may be too long for a B-tree
}

func (k indexKey) expression() string {
	if k.function != "" {
		return k.function + "(" + k.Quoted + ")"
	}
	return k.Quoted
}

func (c *catalog) missing(t *table, keys []indexKey, evidence string) Finding {
	const entryOverhead, fill = 16, 0.9
	f := Finding{Kind: Missing, Database: c.database, Table: t.Name, Evidence: evidence}
	width := float64(entryOverhead)
	for _, k := range keys {
		text := k.expression()
		if k.descending {
			text += " DESC"
		}
		f.Columns, width = append(f.Columns, text), width+k.Width
	}
	method := ""
	switch {
	case len(keys) == 1 && keys[0].hashed:
		const hashEntry = 32
		method, width = " USING hash", hashEntry
	case slices.ContainsFunc(keys, func(k indexKey) bool { return k.Unbounded }):
		f.Evidence += " The index refuses a row whose text in it is over 2.7 kB: create it only if there can be none."
	}
	f.Bytes, f.SQL = int64(t.rows()*width/fill), t.createSQL(method, f.Columns)
	return f
}

// uncheckedKeys returns the foreign keys of t for which deletes have read a lot, because no index serves them.
func (c *catalog) uncheckedKeys(t *table) (keys []foreignKey) {
	for _, k := range t.ForeignKeys {
		if k.Inherited || c.tables[k.References] == nil || !t.isLarge() {
			continue
		}
		scans := min(c.tables[k.References].deletes(), t.sum(func(t *table) float64 { return t.SeqScans }))
		served := slices.ContainsFunc(k.Columns, func(name string) bool { return t.hasIndex(name) })
		if !served && scans*t.rows() >= fewestCheckedRows {
			keys = append(keys, k)
		}
	}
	return keys
}

func (t *table) deletes() float64 { return t.sum(func(t *table) float64 { return t.Deletes }) }

// forForeignKey advises an index if one row is referenced by few.
func (c *catalog) forForeignKey(t *table, k foreignKey) (Finding, bool) {
	var keys []indexKey
	for _, quoted := range k.Columns {
		col, indexable := t.column(unquote(quoted))
		if !indexable {
			return Finding{}, false
		}
		keys = append(keys, indexKey{column: col})
	}
	sortBySelectivity(keys)
	if keys[0].Share*t.rows() > matchesPerPage*t.pages() {
		return Finding{}, false
	}
	parent := c.tables[k.References]
	return c.missing(t, keys, fmt.Sprintf("Each delete from %s reads all %s rows of this table to check the foreign key %s. There have been %s deletes.",
		parent.Name, roughly(t.rows()), k.Name, count(parent.deletes()))), true
}

func sortBySelectivity(keys []indexKey) {
	slices.SortStableFunc(keys, func(x, y indexKey) int { return cmp.Compare(x.Share, y.Share) })
}

func unquote(name string) string {
	if inner, quoted := strings.CutPrefix(name, `"`); quoted {
		return strings.ReplaceAll(strings.TrimSuffix(inner, `"`), `""`, `"`)
	}
	return name
}
