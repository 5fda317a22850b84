// Package changes finds, in WAL, the transactions that destroyed the most: those that deleted or
// updated rows, and those that dropped or truncated something.
//
// WAL knows a table only by its file. The running server names the files that still exist. The others
// are named by their rows in pg_class, which the WAL has, because dropping a table changes its row.
package changes

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Action is what a transaction did to a whole object.
type Action string

// The actions.
const (
	Dropped       Action = "dropped"
	Truncated     Action = "truncated"
	Rewrote       Action = "rewrote" // as in a change of a column's type
	DroppedColumn Action = "dropped column"

	DroppedIndexOrView Action = "dropped index or view" // Change.Table has its name
)

// A Change is what one transaction did to one table, or to a database if Table is empty.
type Change struct {
	Database string `json:"database"`
	Table    string `json:"table,omitempty"` // with its schema, where that is known
	Action   Action `json:"action,omitempty"`
	Column   string `json:"column,omitempty"`
	// EstimatedRows is the planner's count before the Action, or 0 if there is none.
	EstimatedRows int64 `json:"estimated_rows,omitempty"`
	Deleted       int64 `json:"deleted,omitempty"`
	Updated       int64 `json:"updated,omitempty"`
	// ByOthers counts the rows that the period's other transactions have deleted there, or else updated.
	ByOthers int64 `json:"by_others,omitempty"`
	// PartitionOf is the table at the top of its partitions.
	PartitionOf string `json:"partition_of,omitempty"`
}

func (c Change) wholeTable() string { return cmp.Or(c.PartitionOf, c.Table) }

func (c Change) size() int64 { return c.EstimatedRows + c.Deleted + c.Updated }

// A Transaction is a committed one, or the first of a series with the changes of all.
type Transaction struct {
	XID     uint32    `json:"xid"`
	Time    time.Time `json:"time"`
	LSN     xlog.LSN  `json:"lsn"` // of its commit
	Changes []Change  `json:"changes"`
	// Began is its first record, if a copy that ends later cannot read the tables that it changed.
	Began xlog.LSN `json:"began_lsn,omitempty"`
	// Partial means that it began before the WAL that was read, and may have changed more.
	Partial bool      `json:"partial,omitempty"`
	Series  int       `json:"transactions,omitempty"` // the number of transactions
	Until   time.Time `json:"until,omitzero"`
	LastXID uint32    `json:"last_xid,omitempty"`
}

func (t Transaction) size() (rows int64) {
	for _, c := range t.Changes {
		rows += c.size()
	}
	return rows
}

// Report has the largest transactions first.
type Report struct {
	Commits int `json:"commits"`
	// Structural are those with an Action, and Rows the others.
	Structural        []Transaction `json:"dropped_or_truncated"`
	OmittedStructural int           `json:"omitted,omitempty"`
	Rows              []Transaction `json:"deleted_or_updated"`
	Series            []Transaction `json:"series"`
	// Unmatched has the changed tables that the query leaves out, each with its database.
	Unmatched []string `json:"-"`
}

// Query chooses transactions.
type Query struct {
	From, To time.Time // of the commit
	Table    string    // with or without its schema; "" for any
	Database string    // "" for any
	Limit    int       // of each list
}

func (q Query) matches(c Change) bool {
	wanted := "." + strings.ToLower(strings.ReplaceAll(q.Table, `"`, ""))
	isNamed := func(table string) bool { return strings.HasSuffix("."+strings.ToLower(table), wanted) }
	isTable := q.Table == "" || isNamed(c.Table) || isNamed(c.PartitionOf)
	return isTable && (q.Database == "" || c.Database == q.Database)
}

// Report names and ranks what the scanner has seen.
func (s *Scanner) Report() Report {
	r := Report{Commits: s.commits, Structural: []Transaction{}, Rows: []Transaction{}}
	candidates := map[*work]bool{}
	for _, w := range slices.Concat(append(slices.Collect(maps.Values(s.largest)), s.structural)...) {
		candidates[w] = true
	}
	unmatched := map[string]bool{}
	for w := range candidates {
		t := s.describe(w)
		t.Changes = slices.DeleteFunc(t.Changes, func(c Change) bool {
			if !s.query.matches(c) && c.Table != "" {
				unmatched[c.wholeTable()+" in "+c.Database] = true
			}
			return !s.query.matches(c)
		})
		switch {
		case len(t.Changes) == 0:
		case slices.ContainsFunc(t.Changes, func(c Change) bool { return c.Action != "" }):
			r.Structural = append(r.Structural, t)
		default:
			r.Rows = append(r.Rows, t)
		}
	}
	r.Unmatched = slices.Sorted(maps.Keys(unmatched))
	r.Series = s.allSeries()
	r.Rows = slices.DeleteFunc(r.Rows, func(t Transaction) bool { return slices.ContainsFunc(r.Series, t.isPartOf) })
	slices.SortFunc(r.Structural, func(x, y Transaction) int { return cmp.Or(cmp.Compare(y.size(), x.size()), cmp.Compare(y.LSN, x.LSN)) })
	for _, list := range []*[]Transaction{&r.Rows, &r.Series} {
		slices.SortFunc(*list, func(x, y Transaction) int { return cmp.Or(cmp.Compare(y.size(), x.size()), cmp.Compare(x.LSN, y.LSN)) })
		*list = (*list)[:min(len(*list), s.query.Limit)]
	}
	r.OmittedStructural = max(len(r.Structural)-s.query.Limit, 0)
	r.Structural = r.Structural[:min(len(r.Structural), s.query.Limit)]
	return r
}

func (s *Scanner) describe(w *work) Transaction {
	t := Transaction{XID: w.xid, Time: w.time, LSN: w.lsn, Began: w.stop, Partial: w.partial}
	for _, a := range w.actions {
		t.Changes = append(t.Changes, s.names.ofAction(a))
	}
	for file, n := range w.rows {
		if c, isUsers := s.names.ofFile(file); isUsers {
			c.Deleted, c.Updated, c.ByOthers = n.deleted, n.updated, s.othersLike(w, file)
			t.Changes = append(t.Changes, c)
		}
	}
	slices.SortFunc(t.Changes, func(x, y Change) int {
		return cmp.Or(cmp.Compare(y.size(), x.size()), strings.Compare(x.Table, y.Table), strings.Compare(string(x.Action)+x.Column, string(y.Action)+y.Column))
	})
	t.Changes = slices.Compact(t.Changes)
	return t
}
