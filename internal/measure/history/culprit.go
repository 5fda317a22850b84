package history

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/postgres/explain"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// The causes that only a comparison with earlier windows shows.
const (
	CauseDroppedIndex  = "dropped index"
	CausePlanChange    = "plan change"
	CauseSchemaChange  = "schema change"
	CauseSettingChange = "setting change"
	CauseMissingIndex  = "missing index"
	CauseStatistics    = "stale statistics"
	CauseBloat         = "table bloat"
	CauseTempFiles     = "temporary files"
	CauseBulkWrite     = "bulk write"
	CauseHeavy         = "heavy statement"
	CauseSlower        = "slower statement"
	CauseSurge         = "statement surge"
	CauseTraffic       = "more traffic"
	CauseOthers        = "other programs"
)

const (
	pageSize = 8192
	// manyPages a call make a statement's way to its rows matter, and manyDead rows those of a table.
	manyPages, manyDead = 50, 1000
	// emptyPageRows is below what wide rows give, because TOAST shortens a row to a quarter of a page.
	emptyPageRows = 3
	// staleShare of a table's rows is twice what makes autovacuum analyze it.
	staleShare = 0.2
)

// A culprit is a suspect with all that is known of it.
type culprit struct {
	suspect
	plan    *planned // nil if it has none
	changes []change // the latest first
	clues   diagnose.Clues
	scanned []string // see diagnose.Window
}

func (j *judge) culprit(s suspect, clues diagnose.Clues, now time.Time) culprit {
	c := culprit{suspect: s, plan: j.plans.statements[s.Text], clues: clues, scanned: j.scanned}
	c.onset = cmp.Or(s.onset, now)
	c.changes = j.plans.concerning(s.Text, s.Database, c.onset.Add(-changeAge))
	c.changes = slices.DeleteFunc(c.changes, func(x change) bool { return c.isAfterOnset(x.Since) }) // such as the repair
	if c.plan != nil && c.plan.Database != s.Database {
		c.plan = nil
	}
	return c
}

// isAfterOnset reports whether the statement was unusual well before a moment, so that nothing since can be the cause.
func (c culprit) isAfterOnset(t time.Time) bool {
	return t.After(c.onset.Add(diagnose.WindowLength + 2*time.Second))
}

// A reason is a cause, a sentence on it, and the next step.
type reason struct{ cause, text, advice string }

// rootCause returns the first reason that the evidence proves. The order is that in which one can bring about the next.
func (c culprit) rootCause() *reason {
	for _, rule := range []func() *reason{c.droppedIndex, c.deadRows, c.planChange, c.schemaChange, c.longVersionChains, c.staleStatistics, c.missingIndex, c.hiddenScan} {
		if r := rule(); r != nil {
			return r
		}
	}
	return nil
}

// incident fills i with the culprit's story.
func (c culprit) incident(i Incident) Incident {
	r := c.rootCause()
	if r == nil {
		r = c.kindOfWork()
	}
	i.Finding = diagnose.Finding{Cause: r.cause, Text: r.text + " " + c.figures(), Advice: r.advice,
		Sessions: []diagnose.Session{c.session()}}
	if r.cause == diagnose.CauseVacuum {
		i.Sessions, i.Acute = slices.Concat(c.clues.Holder.Sessions, i.Sessions), true
	}
	i.Changed, i.Victim = true, r.cause == CauseSlower && !c.worksMore()
	i.Plan = c.plan.shown()
	if c.planChanged() {
		i.Plan = new(c.plan.replaced)
	}
	i.JustBefore = c.justBefore(r.cause == CausePlanChange)
	return i
}

// justBefore leaves out what is too old to be likely, and an ANALYZE unless that is asked for.
func (c culprit) justBefore(withAnalyze bool) []Change {
	return told(slices.DeleteFunc(slices.Clone(c.changes), func(x change) bool {
		if x.Kind == diagnose.Statistics {
			return !withAnalyze
		}
		return x.at.Before(c.onset.Add(-time.Minute)) && (!x.Gone || x.Kind != diagnose.Index)
	}))
}

// figures says what a call costs, and how often it runs.
func (c culprit) figures() string {
	text := fmt.Sprintf("A call took %s ms", figure(c.MeanMs()))
	switch {
	case c.slower && grew(c.usual.pages, c.now.pages):
		return text + fmt.Sprintf(" and touched %.0f pages, against %s ms and %.0f pages before.", c.now.pages, figure(c.usualMs), c.usual.pages)
	case c.slower:
		return text + fmt.Sprintf(", against %s ms before.", figure(c.usualMs))
	case c.now.pages >= manyPages:
		text += fmt.Sprintf(" and touched %.0f pages", c.now.pages)
	}
	text += fmt.Sprintf(". It ran %s times a second", figure(c.rate))
	switch {
	case c.risen && c.usualRate == 0:
		return text + ", and was new."
	case c.risen:
		return text + fmt.Sprintf(", against %s before.", figure(c.usualRate))
	}
	return text + "."
}

// figure has two digits, or all before the point.
func figure(v float64) string {
	if v >= 10 {
		return fmt.Sprintf("%.0f", v)
	}
	return strings.TrimSuffix(strings.TrimRight(fmt.Sprintf("%.*f", 1+compareBools(v < 1, false)+compareBools(v < 0.1, false), v), "0"), ".")
}

func (c culprit) tables() []explain.Table {
	if c.plan == nil {
		return nil
	}
	return c.plan.Tables
}

// planChanged reports whether a new plan came with the slowdown.
func (c culprit) planChanged() bool {
	const farSlower = 20
	if !c.slower || c.plan == nil || c.plan.replacedAt.Before(c.onset.Add(-time.Minute)) || c.isAfterOnset(c.plan.replacedSince) {
		return false
	}
	return !c.plan.dependsOnValue || c.worksMore() || c.MeanMs() >= farSlower*c.usualMs
}

func (c culprit) droppedIndex() *reason {
	for _, x := range c.changes {
		used := c.planChanged() && slices.Contains(strings.Fields(c.plan.replaced.Before), x.Name)
		if x.Kind == diagnose.Index && x.Gone && (used || c.worksMore() && !c.planChanged()) {
			return &reason{CauseDroppedIndex, "A statement became slower when " + x.Text + ".", "Create that index again, with CREATE INDEX CONCURRENTLY."}
		}
	}
	return nil
}

// deadRows finds a table of which the statement mostly reads dead rows or empty pages.
func (c culprit) deadRows() *reason {
	if c.now.pages < manyPages && !c.worksMore() {
		return nil
	}
	for _, t := range c.tables() {
		const bulk = 1000 // rows a call, whose old versions are the statement's own work
		mostlyDead := t.Dead >= max(manyDead, t.Rows) && c.now.rows < bulk
		switch {
		case mostlyDead && c.clues.Holder != nil:
			return c.heldBack(t)
		case mostlyDead && !t.VacuumedLately:
			return &reason{diagnose.CauseVacuumBehind, fmt.Sprintf("Vacuum has left %.0f dead rows in %s, beside %.0f live ones, and a statement has to pass them.", t.Dead, t, t.Rows),
				"Run VACUUM on " + t.String() + ", and check that autovacuum is on for it."}
		case !mostlyDead && t.Pages >= 10*manyPages && t.Rows > 0 && t.Rows < emptyPageRows*t.Pages && c.now.pages >= t.Pages/2 && c.now.rows < bulk:
			return &reason{CauseBloat, fmt.Sprintf("A statement reads all of %s, which is mostly empty: it has %.0f rows in %s.", t, t.Rows, units.Bytes(pageSize*t.Pages)),
				"Rewrite " + t.String() + " with pg_repack, or with VACUUM FULL at a time when it may be locked."}
		}
	}
	return nil
}

// longVersionChains finds dead rows that are few beside their table, but lie in the statement's way.
func (c culprit) longVersionChains() *reason {
	samePlanWorksMore := c.slower && grew(c.usual.pages, c.now.pages) && !grew(c.usual.rows, c.now.rows)
	if c.clues.Holder == nil || !samePlanWorksMore {
		return nil
	}
	for _, t := range c.tables() {
		if t.Dead >= manyDead && !c.readsAll(t) {
			return c.heldBack(t)
		}
	}
	return nil
}

func (c culprit) heldBack(t explain.Table) *reason {
	return &reason{diagnose.CauseVacuum, fmt.Sprintf("%s A statement has to pass the %.0f dead rows of %s.", c.clues.Holder.Text, t.Dead, t), withoutPIDs(c.clues.Holder.Advice)}
}

func (c culprit) planChange() *reason {
	if !c.planChanged() {
		return nil
	}
	if r := c.schemaChange(); r != nil {
		r.text = strings.Replace(r.text, "became slower", "got a slower plan", 1)
		return r
	}
	if at := slices.IndexFunc(c.changes, func(x change) bool { return x.Kind == diagnose.Statistics }); at >= 0 && c.staleTable(staleShare) == nil {
		return &reason{CausePlanChange, "A statement got a slower plan after " + c.changes[at].Text + ".",
			"Check the statistics of " + c.changes[at].Table + " in pg_stats. If they misjudge a column, raise its statistics target or correct its n_distinct, and run ANALYZE again."}
	}
	// With the same statistics, a plan changes for rows or values that they lack, however few those are.
	if r := c.staleTable(0); r != nil {
		r.text = "A statement got a slower plan. " + r.text
		return r
	}
	r := &reason{CausePlanChange, "A statement got a slower plan.", "Run it with EXPLAIN (ANALYZE) in a transaction that you roll back, and compare the estimated rows with the actual ones."}
	if c.plan.dependsOnValue {
		r.text = "A statement got a slower plan for the values that it was sent with."
	}
	return r
}

// schemaChange blames a change that came with the slowdown.
func (c culprit) schemaChange() *reason {
	if !c.slower {
		return nil
	}
	// One that is slower without more work may be a victim of the load, so its change must be closer.
	earliest := c.onset.Add(-2 * diagnose.WindowLength)
	if c.worksMore() || c.planChanged() {
		earliest = c.onset.Add(-time.Minute)
	}
	for _, x := range c.changes {
		switch {
		case x.at.Before(earliest) || x.Kind == diagnose.Statistics:
		case x.Kind == diagnose.Setting && !c.followsSetting(x):
		case x.Kind == diagnose.Setting:
			return &reason{CauseSettingChange, "A statement became slower after " + x.Text + ".", "Run the statement with EXPLAIN under the old and the new value. If the old one is faster, make the change only for the sessions that need it."}
		default:
			return &reason{CauseSchemaChange, "A statement became slower after " + x.Text + ".",
				"Review that change. Run the statement with EXPLAIN (ANALYZE, BUFFERS) in a transaction that you roll back, which also times its triggers."}
		}
	}
	return nil
}

// followsSetting reports whether a setting can be the cause. Without a new plan or a spill, only its time speaks for it.
func (c culprit) followsSetting(x change) bool {
	spills := grew(c.usual.tempPages, c.now.tempPages)
	return c.planChanged() || spills || !x.at.Before(c.onset.Add(-diagnose.WindowLength))
}

// staleStatistics finds a table that has changed so much that the planner cannot know it.
func (c culprit) staleStatistics() *reason {
	if c.now.pages < manyPages || c.now.walRecords >= manyPages || c.missingIndex() != nil && !c.planChanged() {
		return nil
	}
	// A nested loop that expects next to no rows explodes with a few thousand new ones.
	isLoop := func(n explain.Node) bool { return n.Type == "Nested Loop" && n.Rows <= 1 }
	if c.slower && c.plan != nil && grew(c.usual.pages, c.now.pages) && slices.ContainsFunc(c.plan.best().Root.All(), isLoop) {
		return c.staleTable(0)
	}
	return c.staleTable(staleShare)
}

// staleTable finds a table that the plan reads, and of which that share has changed since its ANALYZE.
func (c culprit) staleTable(share float64) *reason {
	for _, t := range c.tables() {
		isRead := slices.ContainsFunc(c.plan.best().Root.All(), func(n explain.Node) bool { return n.Table == t.Name && n.Type != "ModifyTable" })
		if isRead && t.Changed >= max(manyDead, share*max(t.Rows, 50*manyDead)) {
			return &reason{CauseStatistics, fmt.Sprintf("The planner's statistics of %s are stale: %.0f of its %.0f rows have changed since the last ANALYZE.", t, min(t.Changed, t.Rows), t.Rows),
				"Run ANALYZE on " + t.String() + ", and after each bulk load."}
		}
	}
	return nil
}

// readsAll reports whether the plan scans a large table, and the pages of the real calls bear that out.
func (c culprit) readsAll(t explain.Table) bool {
	return c.scanOf(t) != nil && t.Pages >= 2*manyPages && c.now.pages >= t.Pages/4
}

func (c culprit) scanOf(t explain.Table) *explain.Node {
	for _, n := range c.plan.best().Root.All() {
		if n.Type == "Seq Scan" && n.Schema == t.Schema && n.Table == t.Name {
			return &n
		}
	}
	return nil
}

func (c culprit) missingIndex() *reason {
	const fewOf = 20
	for _, t := range c.tables() {
		if !c.readsAll(t) || c.now.rows > t.Rows/fewOf || c.now.tempPages > 0 {
			continue
		}
		if how := unindexedUse(c.plan.best().Root, *c.scanOf(t), t); how != "" {
			return &reason{CauseMissingIndex, fmt.Sprintf("A statement reads all %.0f rows of %s to %s.", t.Rows, t, how),
				"Run `holdfast indexes`, which gives the CREATE INDEX statement if an index would serve it."}
		}
	}
	return nil
}

// unindexedUse says for what a plan needs columns of a scanned table that no index serves, or returns "".
func unindexedUse(root, scan explain.Node, t explain.Table) string {
	var filtered, joined, sorted []string
	for _, f := range scan.Filter {
		switch {
		case f.Operator == "<>" || f.Operator == "IS NOT NULL":
		case f.Function != "":
			filtered = append(filtered, f.Function+"("+f.Column+")")
		case f.Operator == "":
			filtered = append(filtered, "an expression with "+f.Column)
		case strings.Contains(f.Operator, "~"):
			filtered = append(filtered, "a pattern in "+f.Column)
		case !slices.Contains(t.Indexed, f.Column):
			filtered = append(filtered, f.Column)
		}
	}
	selective, limited := false, false
	for _, n := range root.All() {
		selective = selective || n.Alias != scan.Alias && len(n.Filter)+len(n.IndexCond) > 0
		limited = limited || n.Type == "Limit"
		for _, pair := range n.Joins {
			for _, column := range pair {
				if column.Alias == scan.Alias && !slices.Contains(t.Indexed, column.Name) {
					joined = append(joined, column.Name)
				}
			}
		}
		if len(n.SortKeys) > 0 && n.SortKeys[0].Alias == scan.Alias && len(n.Children) == 1 && n.Children[0].Alias == scan.Alias && !slices.Contains(t.Indexed, n.SortKeys[0].Name) {
			sorted = append(sorted, n.SortKeys[0].Name)
		}
	}
	const fewOf = 10
	switch {
	case len(filtered) > 0 && (scan.Rows <= t.Rows/fewOf || limited):
		return "filter by " + strings.Join(slices.Compact(filtered), " and ") + ", which no index serves"
	case len(joined) > 0 && selective:
		return "join on " + joined[0] + ", which has no index"
	case len(sorted) > 0 && limited:
		return "find the first by " + sorted[0] + ", which has no index"
	}
	return ""
}

// uncheckedKey finds a DELETE from a table that a large one references without an index.
func (c culprit) uncheckedKey() *reason {
	if !strings.HasPrefix(strings.ToUpper(c.Text), "DELETE") {
		return nil
	}
	for _, t := range c.tables() {
		if len(t.Referenced) > 0 && c.plan.best().Root.Table == t.Name {
			return &reason{CauseMissingIndex, fmt.Sprintf("The foreign key %s has no index, so each row that is deleted from %s reads that whole table.", t.Referenced[0], t),
				"Run CREATE INDEX CONCURRENTLY ON " + t.Referenced[0] + "."}
		}
	}
	return nil
}

// hiddenScan finds a table that is scanned for each call, although the plan does not have it.
func (c culprit) hiddenScan() *reason {
	if c.plan == nil || c.now.pages < 2*manyPages || c.now.pages < 10*c.now.rows {
		return nil
	}
	if r := c.uncheckedKey(); r != nil || len(c.scanned) == 0 {
		return r
	}
	table := c.scanned[0]
	if slices.ContainsFunc(c.tables(), func(t explain.Table) bool { return t.String() == table && c.scanOf(t) != nil || c.readsAll(t) }) {
		return nil
	}
	return &reason{CauseMissingIndex, "A function or a trigger of a statement reads all of " + table + ".", "Add an index on the columns by which that function reads " + table + "."}
}

// kindOfWork describes a statement whose cost has no deeper cause in the evidence.
func (c culprit) kindOfWork() *reason {
	walRate := c.WALBytes / c.Calls * c.rate
	switch {
	case c.now.tempPages >= manyPages && !(c.slower && grew(c.usual.rows, c.now.rows)):
		return &reason{CauseTempFiles, fmt.Sprintf("A statement's sort or hash does not fit in work_mem, and spills %s a call to temporary files.", units.Bytes(pageSize*c.now.tempPages)),
			"Let it sort fewer rows or use an index, or raise work_mem for this statement alone."}
	case c.slower:
		text, advice := explainSlowdown(c.usual, c.now)
		return &reason{CauseSlower, text, advice}
	case walRate >= heavyWAL:
		return &reason{CauseBulkWrite, fmt.Sprintf("A statement wrote %s of WAL a second, and changed %.0f rows a call.", units.Bytes(walRate), c.now.rows),
			"Run it in smaller batches with pauses between them, or at a quieter time."}
	}
	const often = 20
	if c.risen && c.usualRate > 0 && c.rate >= often {
		return &reason{CauseSurge, "One statement ran far more often.", surgeAdvice}
	}
	text := "One statement made most of the server's work."
	if at := slices.IndexFunc(c.tables(), c.readsAll); at >= 0 {
		text += fmt.Sprintf(" It reads all %.0f rows of %s.", c.tables()[at].Rows, c.tables()[at])
	}
	switch {
	case strings.Contains(strings.ToUpper(c.Text), " OFFSET ") && c.now.pages >= manyPages:
		return &reason{CauseHeavy, text + " It passes every row before its OFFSET.", "Page by key: ask for the rows after the last one, in place of OFFSET."}
	case c.now.rows >= manyDead:
		return &reason{CauseHeavy, text + fmt.Sprintf(" It returns %.0f rows a call.", c.now.rows), "Look for a missing LIMIT or filter. If it is an export, run it on a standby."}
	case c.now.pages < manyPages && c.MeanMs() < 1:
		return &reason{CauseSurge, text, surgeAdvice}
	case c.now.pages < manyPages:
		return &reason{CauseHeavy, text + " It reads little, so its time goes to computing or waiting.", computingAdvice}
	}
	return &reason{CauseHeavy, text, "Tune it with EXPLAIN (ANALYZE, BUFFERS). If it is a report, run it less often or on a standby."}
}
