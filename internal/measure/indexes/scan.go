package indexes

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/postgres/explain"
)

// A Statement is an entry of pg_stat_statements. Its text may have values, so no Finding has it as it is.
type Statement struct {
	Database string  `json:"database"`
	Role     string  `json:"role"`
	Text     string  `json:"text"`
	Calls    float64 `json:"calls"`
	// FastestMs is the call that has waited least for a CPU or a lock.
	FastestMs float64 `json:"fastest_ms"`
	// The means of one call.
	Ms        float64 `json:"ms"`
	Rows      float64 `json:"rows"`
	Pages     float64 `json:"pages"`
	ReadPages float64 `json:"reads"` // from outside shared_buffers
}

func (s Statement) seconds() float64 { return s.Calls * s.Ms / 1000 }

// A scan is the reading of one large table in a statement's plan: all of it, or through an index that leaves a filter.
type scan struct {
	Statement
	table *table
	// step is the scan of the table, or of its first partition. above has the steps over it, from the root.
	step  explain.Node
	above []explain.Node
	// cost is the planner's estimate for the table's scans, and otherCost that for all other scans.
	cost, otherCost float64
	// hidesWork means that the plan writes, or has a loop whose rounds cannot be known.
	hidesWork bool
}

// heaviestScan returns the scan that costs the most in a plan, if its table is large.
func (c *catalog) heaviestScan(st Statement, root explain.Node) (heaviest scan, found bool) {
	scans := map[*table]*scan{}
	var all float64
	var walk func(n explain.Node, above []explain.Node)
	walk = func(n explain.Node, above []explain.Node) {
		if readsRows := strings.HasSuffix(n.Type, " Scan") && (n.Table != "" || len(n.Children) == 0); readsRows && n.Type != "Bitmap Index Scan" {
			all += ownCost(n)
		}
		if t := c.rootOf(n); t != nil && (n.Type == "Seq Scan" || filtersAfterIndex(n)) {
			if scans[t] == nil {
				scans[t] = &scan{Statement: st, table: t, step: n, above: slices.Clone(above)}
			}
			if s := scans[t]; t.Partitioned && slices.Equal(s.step.Filter, n.Filter) || s.cost == 0 {
				s.cost += ownCost(n)
			}
		}
		for _, child := range n.Children {
			walk(child, append(above, n))
		}
	}
	walk(root, nil)
	for _, s := range scans {
		if s.cost > heaviest.cost {
			heaviest = *s
		}
	}
	heaviest.otherCost = all - heaviest.cost
	heaviest.hidesWork = slices.ContainsFunc(root.All(), func(n explain.Node) bool {
		return slices.Contains([]string{"ModifyTable", "Nested Loop", "Recursive Union"}, n.Type)
	})
	return heaviest, heaviest.table != nil && heaviest.table.isLarge()
}

// ownCost leaves out a scan's subqueries, which run once or for each of its rows.
func ownCost(n explain.Node) float64 {
	cost := n.TotalCost
	for _, sub := range n.Children {
		switch forEachRow := n.Rows * sub.TotalCost; {
		case strings.HasPrefix(sub.Type, "Bitmap"): // it is a part of the scan
		case forEachRow <= cost:
			cost -= forEachRow
		default:
			cost -= min(sub.TotalCost, cost)
		}
	}
	return cost
}

func filtersAfterIndex(n explain.Node) bool {
	return len(n.Filter) > 0 && (n.Type == "Index Scan" || n.Type == "Bitmap Heap Scan")
}

// rootOf returns the table that a step reads, or the partitioned table of which that is a part.
func (c *catalog) rootOf(n explain.Node) *table {
	t := c.byName[[2]string{n.Schema, n.Table}]
	for t != nil && c.tables[t.Parent] != nil {
		t = c.tables[t.Parent]
	}
	return t
}

// otherShare of a statement's work may be outside the scan.
const otherShare = 0.1

// share is how much of the table a call reads. A LIMIT or pruning lowers it, and a subquery's rounds raise it.
func (s scan) share() float64 { return s.Pages / s.table.pages() }

// isOnePass reports whether the calls' pages fit one sequential scan, and little else.
func (s scan) isOnePass() bool { return s.step.Type == "Seq Scan" && s.share() <= 1+otherShare }

// dominates reports whether the scan is nearly all of the statement's work. The plan is only generic,
// so the pages and the time of the real calls must fit it.
func (s scan) dominates() bool {
	const msPerRow, msPerSortedRow, msPerRead = 0.001, 0.003, 0.1
	explainedMs := s.share()*s.table.rows()*msPerRow + s.ReadPages*msPerRead
	if slices.ContainsFunc(s.step.Filter, func(c explain.Condition) bool { return c.Function != "" }) {
		explainedMs *= 3 // lower() costs more than the rest of a scan
	}
	if slices.ContainsFunc(s.above, func(n explain.Node) bool { return n.Type == "Sort" }) {
		explainedMs += s.step.Rows * msPerSortedRow
	}
	if s.FastestMs > explainedMs || s.hidesWork && !s.isOnePass() {
		return false
	}
	if s.step.Type != "Seq Scan" { // its pages are unknown, so no other scan may have any
		return s.otherCost < 1
	}
	leastShare := 0.25 / float64(len(s.table.leaves()))
	return s.share() >= leastShare && s.otherCost <= otherShare*s.cost*min(s.share(), 1)
}

// few reports whether an index finds that many rows much faster than the scan.
func (s scan) few(rows float64) bool {
	return rows <= matchesPerPage*min(s.Pages, s.table.pages())
}

// looksForFew reports whether the statement passes a whole table, and its filter or its LIMIT keeps few rows.
func (s scan) looksForFew() bool {
	sums := slices.ContainsFunc(s.above, func(n explain.Node) bool { return n.Type == "Aggregate" })
	limits := len(s.above) > 0 && s.above[0].Type == "Limit"
	return s.isOnePass() && s.dominates() && s.few(s.Rows) && (len(s.step.Filter) > 0 || limits) && !sums
}

// forScan advises the smallest index that is certain to replace a scan.
func (c *catalog) forScan(s scan) (Finding, bool) {
	if !s.dominates() || !s.few(s.Rows) || s.table.RowSecurity { // a policy can forbid the use of an index
		return Finding{}, false
	}
	rules := []func() []indexKey{s.bySelectiveColumn}
	if s.isOnePass() {
		rules = append(rules, s.byJoinKey, s.byWholeFilter, s.byOrder)
	}
	for _, choose := range rules {
		keys := choose()
		if len(keys) == 0 || len(keys) > mostColumns {
			continue
		}
		var expressions []string
		for _, k := range keys {
			expressions = append(expressions, k.expression())
		}
		if s.table.hasIndex(expressions...) { // the planner has a reason not to use it
			break
		}
		if k := keys[0]; k.Ordered && k.ranged && s.table.hasOrderedLookup() {
			break
		}
		f := c.missing(s.table, keys, s.evidence())
		f.Statement, f.CostS = diagnose.UsageText(s.Text), s.seconds()
		return f, true
	}
	return Finding{}, false
}

func (s scan) evidence() string {
	read := "about " + roughly(s.share()*s.table.rows()) + " rows of the table"
	if s.step.Type != "Seq Scan" {
		read = "about " + roughly(s.Pages) + " pages through another index"
	}
	return fmt.Sprintf("This statement reads %s for a result of %s. Its %s calls took %s each. The plan is a generic one, made without its values.",
		read, rowCount(s.Rows), count(s.Calls), milliseconds(s.Ms))
}

// key returns the part of an index that can answer a comparison of a column.
func (s scan) key(name, function string) (indexKey, bool) {
	col, indexable := s.table.column(name)
	if function != "" {
		return indexKey{column: col, function: function}, indexable && col.Text && (function == "lower" || function == "upper")
	}
	// A plan's conditions do not say whether a column was cast to text.
	quoted := regexp.QuoteMeta(name)
	cast, err := regexp.MatchString(`(?i)\b`+quoted+`"?\)? ?::|CAST ?\([^()]*\b`+quoted+`"? AS `, s.Text)
	return indexKey{column: col}, indexable && (col.Text || !cast && err == nil)
}

// bySelectiveColumn relies on the statistics of one column that is compared for equality.
func (s scan) bySelectiveColumn() []indexKey {
	var keys []indexKey
	for _, c := range s.step.Filter {
		if k, usable := s.key(c.Column, c.Function); usable && c.Operator == "=" && s.few(k.Share*s.table.rows()) {
			k.hashed = k.Unbounded
			keys = append(keys, k)
		}
	}
	sortBySelectivity(keys)
	return keys[:min(len(keys), 1)]
}

// passRows are steps that return every row of their input.
var passRows = []string{"Gather", "Gather Merge", "Append", "Merge Append", "Sort", "Hash", "Materialize", "Result", "LockRows", "ModifyTable"}

func onlyPassRows(steps []explain.Node) bool {
	return !slices.ContainsFunc(steps, func(n explain.Node) bool { return !slices.Contains(passRows, n.Type) })
}

// byWholeFilter relies on the rows that the calls have returned. Those are the rows that an index
// finds, if it answers every condition and no step removes any.
func (s scan) byWholeFilter() []indexKey {
	isWholeStatement := onlyPassRows(s.above) && s.otherCost < 1
	if !isWholeStatement || insertOrWith.MatchString(s.Text) { // those count other rows
		return nil
	}
	var equal, ranged []indexKey
	for _, c := range s.step.Filter {
		k, usable := s.key(c.Column, c.Function)
		switch {
		case !usable:
			return nil
		case c.Operator == "=" || c.Operator == "= ANY":
			equal = append(equal, k)
		case c.Operator == "IS NULL":
			k.Share = k.Nulls
			equal = append(equal, k)
		case slices.Contains([]string{"<", "<=", ">", ">="}, c.Operator):
			k.ranged = true
			ranged = append(ranged, k)
		default:
			return nil
		}
	}
	sortBySelectivity(equal)
	ranged = slices.Compact(ranged)
	if len(ranged) > 1 {
		return nil
	}
	return distinct(append(equal, ranged...))
}

var (
	insertOrWith = regexp.MustCompile(`(?i)\bINSERT\b|\bWITH\b.*\b(?:UPDATE|DELETE)\b`)
	skipsRows    = regexp.MustCompile(`(?i)\bOFFSET\b`)
)

func distinct(keys []indexKey) (kept []indexKey) {
	for _, k := range keys {
		if !slices.ContainsFunc(kept, func(o indexKey) bool { return o.expression() == k.expression() }) {
			kept = append(kept, k)
		}
	}
	return kept
}

// byOrder is for ORDER BY with LIMIT. An index then reads only the rows that the statement returns.
func (s scan) byOrder() (keys []indexKey) {
	sorting := slices.IndexFunc(s.above, func(n explain.Node) bool { return n.Type == "Sort" })
	if sorting < 1 || s.above[0].Type != "Limit" || !onlyPassRows(s.above[1:]) || skipsRows.MatchString(s.Text) {
		return nil
	}
	for _, c := range s.step.Filter {
		k, usable := s.key(c.Column, c.Function)
		if !usable || c.Operator != "=" {
			return nil
		}
		keys = append(keys, k)
	}
	sortBySelectivity(keys)
	order := s.above[sorting].SortKeys
	for _, by := range order {
		k, usable := s.key(by.Name, "")
		if !usable {
			return nil
		}
		k.ranged = true
		k.descending = by.Descending != order[0].Descending // an index is read in either direction
		keys = append(keys, k)
	}
	return distinct(keys)
}

// hasOrderedLookup reports whether an index finds rows that lie together. The planner would serve ORDER BY with LIMIT
// for those from an index of the order too, and pass most of the table to reach old ones.
func (t *table) hasOrderedLookup() bool {
	return slices.ContainsFunc(t.leaves(), func(leaf *table) bool {
		return slices.ContainsFunc(leaf.indexes, func(i *index) bool { return !i.Unique && leaf.columns[unquote(i.Keys[0].Column)].Ordered })
	})
}

// partitionSuffix is what a plan adds to a table's alias for each partition.
var partitionSuffix = regexp.MustCompile(`_\d+$`)

// byJoinKey is for a scan that only finds the partners of a few rows.
func (s scan) byJoinKey() []indexKey {
	at := len(s.above) - 1
	for at >= 0 && slices.Contains(passRows, s.above[at].Type) {
		at--
	}
	if at < 0 || len(s.above[at].Children) != 2 {
		return nil
	}
	join := s.above[at]
	partners, isOuter := join.Children[0], false
	if slices.ContainsFunc(partners.All(), func(n explain.Node) bool { return n.Alias == s.step.Alias }) {
		partners, isOuter = join.Children[1], true
	}
	keepsEveryRow := map[string]bool{"Left": isOuter, "Anti": isOuter, "Right": !isOuter, "Right Anti": !isOuter, "Full": true}
	if keepsEveryRow[join.JoinType] {
		return nil
	}
	alias := s.step.Alias
	if s.table.Partitioned {
		alias = partitionSuffix.ReplaceAllString(alias, "")
	}
	for _, pair := range join.Joins {
		for _, side := range pair {
			k, usable := s.key(side.Name, "")
			if side.Alias == alias && usable && s.few(partners.Rows*max(k.Share*s.table.rows(), 1)) {
				k.hashed = k.Unbounded
				return []indexKey{k}
			}
		}
	}
	return nil
}
