package diagnose

import (
	"context"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unique"

	"github.com/holdfast-db/holdfast/internal/postgres"
)

// Usage is what the statements with one text did in some time.
type Usage struct {
	Text     string `json:"text,omitempty"` // see canonicalText
	Database string `json:"database,omitempty"`
	Role     string `json:"role,omitempty"`

	// From pg_stat_statements, which counts a statement when it has succeeded.
	Calls     float64 `json:"calls,omitempty"`
	Ms        float64 `json:"ms,omitempty"`
	Rows      float64 `json:"rows,omitempty"`
	ReadPages float64 `json:"read_pages,omitempty"` // from outside shared_buffers
	TempPages float64 `json:"temp_pages,omitempty"` // written to temporary files
	WALBytes  float64 `json:"wal_bytes,omitempty"`
	// These two only explain a slowdown while it happens, and are not stored.
	Pages      float64 `json:"-"` // read, also from shared_buffers
	WALRecords float64 `json:"-"`

	// From one sample a second, which also sees statements that fail or still run.
	SampledS float64 `json:"sampled_s,omitempty"`
	LockS    float64 `json:"lock_wait_s,omitempty"`
	LongestS float64 `json:"longest_s,omitempty"`

	queryID int64 // in pg_stat_statements, or 0
}

// poolStatement matches the queries with which holdfast's pool restores settings and reads catalogs, as an application's role.
var poolStatement = regexp.MustCompile(`^SELECT (?:\(SELECT )?pg_catalog\.(?:set_config|encode|current_setting|count|sum|concat)\(` +
	`|^SELECT oid FROM pg_catalog\.pg_database |^WITH (?:own|builtin|functions) AS \(SELECT .{0,40}(?:pg_catalog\.|proname)|pg_catalog\.pg_listening_channels\(\)`)

// IsPoolStatement reports whether a text is that of the pool's own work, which is no application's.
func IsPoolStatement(text string) bool {
	return strings.Contains(text, "pg_catalog.") && poolStatement.MatchString(text) // the first test is far cheaper
}

// UsageText returns a statement without values and comments, as Usage has it.
func UsageText(sql string) string { return canonicalText(displayText(sql)) }

// Key is the Text of the Usage that a session's statement counts for.
func (s Session) Key() string { return canonicalText(unframed(s.Statement)) }

var (
	constants  = regexp.MustCompile(`(?i)\$\d+|(?:\b[enbx])?'…'|…|\b(?:true|false)\b`)
	signOrNull = regexp.MustCompile(`(?i)([=<>,(] ?|[-+*/%] |\b(?:AND|OR|BETWEEN|THEN|ELSE|SELECT) )(?:- ?\?|null\b)`)
	valueList  = regexp.MustCompile(`\( ?\?(?:::\w+)?(?: ?, ?\?(?:::\w+)?)* ?(?:\)|,? ?$)`)
	rowList    = regexp.MustCompile(`\(\?\)(?: ?, ?\(\?\))+`)
)

// canonicalText turns a displayText into a form that is the same for a statement as it was sent and
// as pg_stat_statements has it, and for lists of any length. Each value is a question mark.
func canonicalText(text string) string {
	const length = 400 // below statementLength, where the two forms would be cut differently
	text = constants.ReplaceAllString(strings.TrimRight(text, "; "), "?")
	text = signOrNull.ReplaceAllString(text, "$1?")
	text = valueList.ReplaceAllString(text, "(?)")
	return cutText(rowList.ReplaceAllString(text, "(?)"), length)
}

// sampledUsage counts each sighting of a statement as one second.
func sampledUsage(readings [][]Activity) (all []Usage) {
	index := map[[3]string]int{}
	for _, list := range readings {
		for _, x := range list {
			if !inStatement(x.State) || x.Statement == "" {
				continue
			}
			key := [3]string{x.Statement, x.Database, x.User}
			i, seen := index[key]
			if !seen {
				i, index[key] = len(all), len(all)
				all = append(all, Usage{Text: x.Key(), Database: x.Database, Role: x.User})
			}
			all[i].SampledS++
			all[i].LongestS = max(all[i].LongestS, x.StateS)
			if x.Part == RowLocks {
				all[i].LockS++
			}
		}
	}
	return all
}

// totals follows the counters of pg_stat_statements.
type totals struct {
	pace
	available bool
	entries   map[entryID]*entry // nil before the first reading
}

type entryID struct {
	database, role uint32
	query          int64
}

type entry struct {
	counters counters
	names    unique.Handle[entryNames] // zero until the entry has grown
}

type entryNames struct {
	text           unique.Handle[string] // shared by the databases of tenants
	database, role string
}

// counters are in the order of countersSQL.
type counters [8]float64

const (
	statementsCall = "pg_catalog." + postgres.StatementsFunction
	availableSQL   = `SELECT '{}' WHERE to_regproc('` + statementsCall + `') IS NOT NULL AND current_setting('shared_preload_libraries') ~ 'pg_stat_statements'`
	countersSQL    = `SELECT dbid, userid, queryid, sum(calls), sum(total_exec_time + total_plan_time), sum(rows), sum(shared_blks_read), sum(temp_blks_written), sum(wal_bytes),
 sum(shared_blks_hit + shared_blks_read), sum(wal_records) FROM ` + statementsCall + `(false) WHERE queryid IS NOT NULL GROUP BY 1, 2, 3`
	textsSQL = `SELECT dbid, userid, queryid, coalesce(left(query, 4096), ''), coalesce(datname, ''), coalesce(rolname, '') FROM ` + statementsCall + `(true)
 LEFT JOIN pg_catalog.pg_database d ON d.oid = dbid LEFT JOIN pg_catalog.pg_roles r ON r.oid = userid WHERE queryid = ANY ($1)`

	unreadableText = "(a statement whose text could not be read)"
)

// read returns what has grown since the last reading. It skips one that is not due, or not worth its cost.
func (t *totals) read(ctx context.Context, s *session, worthIt bool) ([]Usage, error) {
	if t.entries != nil && !worthIt || !t.due() {
		return nil, nil
	}
	defer t.done(time.Now(), 0.01)
	rows, err := s.rows(ctx, availableSQL)
	var grown map[entryID]counters
	if len(rows) > 0 {
		grown, err = t.readCounters(ctx, s)
	}
	if lost := ignoreRefusal(err); lost != nil {
		return nil, lost
	}
	t.available = len(rows) > 0 && err == nil
	if !t.available {
		return nil, nil
	}
	if err := t.readNames(ctx, s, grown); ignoreRefusal(err) != nil {
		return nil, err
	}
	all := make([]Usage, 0, len(grown))
	for id, c := range grown {
		e := t.entries[id]
		if e.names == (unique.Handle[entryNames]{}) { // it has been evicted meanwhile, or is in another encoding
			e.names = unique.Make(entryNames{text: unique.Make(unreadableText)})
		}
		names := e.names.Value()
		all = append(all, Usage{Text: names.text.Value(), Database: names.database, Role: names.role,
			Calls: c[0], Ms: c[1], Rows: c[2], ReadPages: c[3], TempPages: c[4], WALBytes: c[5], Pages: c[6], WALRecords: c[7], queryID: id.query})
	}
	return all, nil
}

// readCounters replaces the entries, and returns by how much each has grown.
func (t *totals) readCounters(ctx context.Context, s *session) (grown map[entryID]counters, err error) {
	grown = map[entryID]counters{}
	entries := make(map[entryID]*entry, len(t.entries))
	err = s.each(ctx, countersSQL, func(v [][]byte) error {
		database, _ := strconv.ParseUint(string(v[0]), 10, 32)
		role, _ := strconv.ParseUint(string(v[1]), 10, 32)
		query, _ := strconv.ParseInt(string(v[2]), 10, 64)
		id, now := entryID{uint32(database), uint32(role), query}, &entry{}
		for i := range now.counters {
			now.counters[i], _ = strconv.ParseFloat(string(v[3+i]), 64)
		}
		growth := now.counters
		if before := t.entries[id]; before != nil {
			now.names, growth = before.names, now.counters.since(before.counters)
		}
		entries[id] = now
		if t.entries != nil && growth[0] > 0 {
			grown[id] = growth
		}
		return nil
	})
	if err == nil {
		t.entries = entries
	}
	return grown, err
}

// since allows for a reset or an eviction between the readings.
func (c counters) since(before counters) counters {
	if c[0] < before[0] || c[1] < before[1] {
		return c
	}
	for i := range c {
		c[i] = max(c[i]-before[i], 0)
	}
	return c
}

// readNames looks up the entries that have grown for the first time. The server then reads all its texts.
func (t *totals) readNames(ctx context.Context, s *session, grown map[entryID]counters) error {
	var unnamed []int64
	for id := range grown {
		if t.entries[id].names == (unique.Handle[entryNames]{}) {
			unnamed = append(unnamed, id.query)
		}
	}
	if len(unnamed) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.deadline)
	defer cancel()
	rows, _ := s.conn.Query(ctx, textsSQL, unnamed) // Err has the error
	defer rows.Close()
	for rows.Next() {
		var id entryID
		var text, database, role string
		if err := rows.Scan(&id.database, &id.role, &id.query, &text, &database, &role); err != nil {
			return err
		}
		text = UsageText(text)
		if t.entries[id] != nil && text != "" {
			t.entries[id].names = unique.Make(entryNames{unique.Make(text), database, role})
		}
	}
	return rows.Err()
}
