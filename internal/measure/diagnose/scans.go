package diagnose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
)

const (
	// scannedTables is how many tables the probe returns, those with the most scanned rows first.
	scannedTables = 300
	// largeTable is the number of rows below which a sequential scan is often the best plan.
	largeTable = 10000
	// rowsPerPage is assumed of a table that has not been analyzed.
	rowsPerPage = 100
	// fewestRowsPerPage is below what wide rows give, because TOAST shortens a row to a quarter of a page.
	fewestRowsPerPage = 3
	// slowestScan is the fewest rows per second of CPU time that still make scanning the main work.
	slowestScan = 200000
)

var scanProbe = probe{name: "sequential scans", perDatabase: true, needs: []string{"pg_stat_user_tables"}, sql: fmt.Sprintf(`SELECT jsonb_build_object('table', t.schemaname || '.' || t.relname,
 'scans', t.seq_scan, 'rows', t.seq_tup_read, 'live', CASE WHEN c.reltuples > 0 THEN c.reltuples ELSE t.n_live_tup END, 'tuples', c.reltuples, 'pages', c.relpages)::text
 FROM pg_catalog.pg_stat_user_tables t JOIN pg_catalog.pg_class c ON c.oid = t.relid WHERE t.seq_tup_read > 0 ORDER BY t.seq_tup_read DESC LIMIT %d`, scannedTables)}

// scan is the sequential reading of one table, or of another database, during the window.
type scan struct {
	what, advice string
	rows, pages  float64
}

// findScans lists the scans of large tables, the heaviest first.
func (a *assessor) findScans() (scans []scan) {
	if a.fullSpan() <= 0 {
		return nil
	}
	// grown returns a row's growth. A row that a full first reading lacks may have been cut off.
	grown := func(view, key string, r Row, column string) float64 {
		before := a.e.Begin.Views[view]
		if at := slices.IndexFunc(before, func(b Row) bool { return b.Text(key) == r.Text(key) }); at >= 0 {
			return max(mustNum(r, column)-mustNum(before[at], column), 0)
		} else if before == nil || len(before) >= scannedTables {
			return 0
		}
		return mustNum(r, column)
	}
	const explain = "Find the queries in pg_stat_statements, run EXPLAIN on them, and add an index where they need only a few rows"
	for _, r := range a.e.End.Views[scanProbe.name] {
		rows, n := grown(scanProbe.name, "table", r, "rows"), grown(scanProbe.name, "table", r, "scans")
		if n == 0 || rows/n < largeTable/4 || max(rows/n, mustNum(r, "live")) < largeTable { // each parallel worker counts a scan
			continue
		}
		s := scan{what: fmt.Sprintf("%s (%s rows)", r.Text("table"), count(max(rows/n, mustNum(r, "live")))), advice: explain + ".", rows: rows, pages: rows / rowsPerPage}
		if tuples := mustNum(r, "tuples"); tuples > 0 {
			s.pages = rows / tuples * mustNum(r, "pages")
			if tuples < fewestRowsPerPage*mustNum(r, "pages") {
				s.advice = "The table is bloated: most of its pages are empty. Rewrite it with pg_repack, or with VACUUM FULL, which blocks it. Then check the plans again."
			}
		}
		scans = append(scans, s)
	}
	for _, r := range a.e.End.Views["pg_stat_database"] { // the tables of other databases are not visible
		of := func(column string) float64 { return grown("pg_stat_database", "datname", r, column) }
		rows, name := of("tup_returned")-of("tup_fetched"), r.Text("datname")
		if name != "" && name != a.e.Server.Database && rows >= largeTable*max(of("xact_commit")/10, 10) {
			s := scan{what: "tables of the database " + name, rows: rows, pages: min(of("blks_hit")+of("blks_read"), rows/10), advice: explain + "."}
			if !a.e.Recorded {
				s.advice += " Connect diagnose to " + name + " to have the table named."
			}
			scans = append(scans, s)
		}
	}
	slices.SortStableFunc(scans, func(x, y scan) int { return cmp.Compare(y.pages, x.pages) })
	return scans
}

// heavyScan returns the heaviest scan if scans make most page accesses, and if they are
// fast enough to be the work of the sessions that are on a CPU.
func (a *assessor) heavyScan(onCPU float64) (scan, bool) {
	scans := a.findScans()
	var rows, pages float64
	for _, s := range scans {
		rows, pages = rows+s.rows, pages+s.pages
	}
	hits, _ := a.e.delta("pg_stat_database", nil, "blks_hit")
	reads, _ := a.e.delta("pg_stat_database", nil, "blks_read")
	if len(scans) == 0 || pages < (hits+reads)/2 || rows/a.fullSpan() < slowestScan*onCPU {
		return scan{}, false
	}
	return scans[0], true
}

func (a *assessor) scanText(s scan) string {
	return fmt.Sprintf("Queries read %s without an index, at %s rows a second", s.what, count(s.rows/a.fullSpan()))
}

// scanVerdict names sequential scans if they explain the largest part of the time.
func (a *assessor) scanVerdict(largest string) bool {
	s, heavy := a.heavyScan(a.seen[CPU].mean())
	if !heavy {
		return false
	}
	if largest != CPU && largest != PageReads {
		a.also += " Also: " + lowerFirst(a.scanText(s)) + "."
		return false
	}
	a.d.Verdict.Storage = No
	if a.serverShare(PageReads) >= 0.25 {
		a.d.Verdict.Storage = a.readsSlow()
	}
	a.say(CauseScans, fmt.Sprintf("%s. CPU and page reads take %s.", a.scanText(s), a.of(CPU, PageReads)), s.advice)
	return true
}

// scannedSince names the large tables that were read without an index between two readings of scanProbe, the heaviest first.
func scannedSince(before, now []Row) []string {
	grown := map[string]float64{}
	for _, r := range now {
		var earlier Row
		if at := slices.IndexFunc(before, func(b Row) bool { return b.Text("table") == r.Text("table") }); at >= 0 {
			earlier = before[at]
		}
		if rows := mustNum(r, "rows") - mustNum(earlier, "rows"); rows >= 10*largeTable && mustNum(r, "live") >= largeTable {
			grown[r.Text("table")] = rows
		}
	}
	return slices.SortedFunc(maps.Keys(grown), func(x, y string) int { return cmp.Compare(grown[y], grown[x]) })
}
