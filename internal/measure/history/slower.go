package history

import (
	"fmt"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// work is what a statement's calls did, including their triggers and functions.
type work struct{ rows, pages, readPages, tempPages, walRecords float64 }

func workOf(u diagnose.Usage) work {
	return work{u.Rows, u.Pages, u.ReadPages, u.TempPages, u.WALRecords}
}

func (w work) times(f float64) work {
	return work{f * w.rows, f * w.pages, f * w.readPages, f * w.tempPages, f * w.walRecords}
}

func (w work) plus(o work) work {
	return work{w.rows + o.rows, w.pages + o.pages, w.readPages + o.readPages, w.tempPages + o.tempPages, w.walRecords + o.walRecords}
}

func grew(before, now float64) bool { return now >= grownFactor*max(before, 1) }

// outgrows leaves out the pages from outside shared_buffers, which others can displace.
func (w work) outgrows(usual work) bool {
	const fewPages = 20 // a row's versions can take that many
	return grew(usual.rows, w.rows) || w.pages >= fewPages && grew(usual.pages, w.pages) || grew(usual.tempPages, w.tempPages) || grew(usual.walRecords, w.walRecords)
}

const (
	computingAdvice = "Run it with EXPLAIN (ANALYZE) in a transaction that you roll back, and look for time in JIT or in a function."
	surgeAdvice     = "Look for a loop that sends one statement for each row (N+1 queries), a failed cache, or polling. Fetch or write the rows in one statement."
)

// explainSlowdown compares the work of one call. More of each kind also causes more of the later kinds.
func explainSlowdown(before, now work) (text, advice string) {
	const rolledBack = "Run it with EXPLAIN (ANALYZE, BUFFERS) in a transaction that you roll back, which also times its triggers. "
	const morePages = "A statement had a worse plan, or more data to pass."
	switch {
	case grew(before.rows, now.rows) && now.rows >= 100:
		return fmt.Sprintf("A statement returned or changed %.0f rows a call, against %.0f.", now.rows, before.rows),
			"Look for a missing LIMIT or filter, or for a value that matches many rows."
	case grew(before.walRecords, now.walRecords) && before.walRecords > 0:
		return fmt.Sprintf("A statement wrote more for the same rows: %.0f WAL records a call, against %.0f.", now.walRecords, before.walRecords),
			rolledBack + "Look for a new trigger, a new index, or larger values."
	case grew(before.tempPages, now.tempPages):
		return fmt.Sprintf("A statement spilled %s a call to temporary files.", units.Bytes(pageSize*now.tempPages)),
			"Add an index that saves the sort, or raise work_mem for this statement."
	case grew(before.pages, now.pages) && before.walRecords > 0:
		return morePages, rolledBack + "Look for a foreign key without an index, a new trigger, or a dropped index."
	case grew(before.pages, now.pages):
		return morePages, "Run it with EXPLAIN (ANALYZE, BUFFERS). Look for a generic plan of a prepared statement, a large OFFSET, or a value that matches many rows."
	case grew(before.readPages, now.readPages):
		return fmt.Sprintf("A statement's pages were no longer in shared_buffers: it read %.0f a call, against %.0f.", now.readPages, before.readPages),
			"Look for a restart, or for a large scan that has displaced them. If it lasts, the host needs more memory."
	}
	return "A statement became slower without more reading or writing, so the time went to computing or waiting.", computingAdvice
}
