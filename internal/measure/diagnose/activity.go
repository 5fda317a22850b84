package diagnose

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

const (
	// listedSessions is how many sessions one reading lists, the oldest first.
	listedSessions = 100
	// statementLength is how many characters of a statement are kept.
	statementLength = 500
)

// sessionColumns describe a row of pg_stat_activity, as arguments of jsonb_build_object.
const sessionColumns = `'pid', pid, 'user', usename, 'database', datname, 'app', application_name, 'client', host(client_addr), 'backend', backend_type,
 'state', state, 'wait_type', wait_event_type, 'wait_event', wait_event, 'statement', CASE WHEN state IS NOT NULL THEN left(query, 4096) END,
 'in_tx_s', extract(epoch FROM clock_timestamp() - xact_start), 'in_state_s', extract(epoch FROM clock_timestamp() - state_change)`

var activityProbe = probe{name: "statements of sessions", sql: `SELECT jsonb_build_object(` + sessionColumns + `, 'new', backend_start > now() - interval '1 s')::text
 FROM (SELECT * FROM pg_catalog.pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() AND ` + isAgent + ` IS NOT TRUE
 AND (state <> 'idle' OR backend_start > now() - interval '1 s') ORDER BY coalesce(xact_start, state_change) LIMIT ` + fmt.Sprint(listedSessions) + `) x`}

// Activity is a client session that was not idle, or had just logged in.
type Activity struct {
	Session
	Part string // of its wait
	New  bool   // logged in less than a second ago
}

// decodeRow reads a probe's row. It removes the literals from the column "statement",
// so that they never reach the evidence.
func decodeRow(data []byte) (Row, error) {
	var r Row
	if err := json.Unmarshal(data, &r); err != nil {
		return nil, fmt.Errorf("read a row as JSON: %w", err)
	}
	if raw := r.Text("statement"); raw != "" {
		r["statement"] = displayText(raw)
	}
	return r, nil
}

// displayText is a statement on one line, without values and comments, and at most statementLength
// characters long. A long list of columns goes first, because the tables and conditions say more.
func displayText(raw string) string {
	const longColumns = 120
	text := strings.Join(strings.Fields(withoutValues(raw)), " ")
	columns, rest, hasFrom := strings.Cut(text, " FROM ")
	first, _, isList := strings.Cut(columns, ", ")
	if hasFrom && isList && len(columns) > longColumns && strings.HasPrefix(first, "SELECT ") {
		text = first + ", ... FROM " + rest
	}
	return cutText(text, statementLength)
}

func cutText(text string, length int) string {
	if runes := []rune(text); len(runes) > length {
		return string(runes[:length-1]) + "…"
	}
	return text
}

// sessionOf reads sessionColumns.
func sessionOf(r Row) Session {
	s := Session{PID: int(mustNum(r, "pid")), User: r.Text("user"), Application: r.Text("app"), Database: r.Text("database"), Client: r.Text("client"),
		State: r.Text("state"), StateS: round(max(mustNum(r, "in_state_s"), 0), 1), TransactionS: round(max(mustNum(r, "in_tx_s"), 0), 1), Statement: r.Text("statement")}
	if backend := r.Text("backend"); backend != clientBackend {
		s.Backend = backend
	}
	if inStatement(s.State) && r.Text("wait_type") != "" {
		s.Wait = eventName(r.Text("wait_type"), r.Text("wait_event"))
	}
	return s
}

func (c *collector) readActivity(ctx context.Context) error {
	rows, answered, err := c.ask(ctx, activityProbe)
	if !answered {
		return err
	}
	list := make([]Activity, 0, len(rows))
	for _, r := range rows {
		s := sessionOf(r)
		for _, text := range []*string{&s.User, &s.Application, &s.Database, &s.Client, &s.State, &s.Wait, &s.Statement} {
			*text = c.intern([]byte(*text))
		}
		list = append(list, Activity{Session: s, Part: partOf(r.Text("wait_type"), r.Text("wait_event")), New: mustNum(r, "new") == 1})
	}
	c.ev.Activity = append(c.ev.Activity, list)
	return nil
}

// current returns the matching sessions of the latest reading, the longest in its state first.
func (a *assessor) current(match func(Activity) bool) []Session {
	if len(a.e.Activity) == 0 {
		return nil
	}
	var out []Session
	for _, s := range a.e.Activity[len(a.e.Activity)-1] {
		if match(s) {
			out = append(out, s.Session)
		}
	}
	slices.SortStableFunc(out, longestFirst)
	return out
}

func longestFirst(x, y Session) int { return cmp.Compare(y.StateS, x.StateS) }

// alike merges sessions of one role and application that have the same state and statement.
// The first of each kind stands for the others.
func alike(sessions []Session) []Session {
	type kind struct{ user, app, state, statement string }
	var out []Session
	index := map[kind]int{}
	for _, s := range sessions {
		k := kind{s.User, s.Application, s.State, s.Statement}
		if i, seen := index[k]; seen {
			out[i].Count = max(out[i].Count, 1) + 1
			continue
		}
		index[k] = len(out)
		out = append(out, s)
	}
	return out
}

// typical returns the role, application and statement that most sightings of the matching sessions had.
// share is their part of these sightings.
func (a *assessor) typical(match func(Activity) bool) (s Session, sightings int, share float64) {
	var seen []Session
	for _, list := range a.e.Activity {
		for _, x := range list {
			if !match(x) {
				continue
			}
			s := Session{User: x.User, Application: x.Application, Database: x.Database, Client: x.Client, Statement: x.Statement}
			if IsPoolStatement(s.Statement) {
				s.Statement = ""
			}
			seen = append(seen, s)
		}
	}
	if len(seen) == 0 {
		return Session{}, 0, 0
	}
	s = slices.MaxFunc(alike(seen), func(x, y Session) int { return x.Count - y.Count })
	sightings, s.Count = max(s.Count, 1), 0
	return s, sightings, float64(sightings) / float64(len(seen))
}

// blamedParts are the parts of a transaction whose statements are behind a cause.
var blamedParts = map[string][]string{
	CauseCPU: {CPU}, CauseCPUWork: {CPU}, CauseScans: {CPU, PageReads}, CauseReads: {PageReads}, CauseIOPS: {PageReads},
	CauseWrites: {DataWrites}, CauseRowLocks: {RowLocks}, CauseNotify: {RowLocks}, CauseOtherLocks: {OtherLocks}, CauseUnknown: {Unexplained},
}

// nameStatement adds the statement that was seen most often in the verdict's waits, if one stands out.
func (a *assessor) nameStatement() {
	v := &a.d.Verdict
	s, sightings, share := a.typical(func(x Activity) bool {
		if v.Cause == CauseClient {
			return a.pausesInTransactions() && inTransaction(x.State)
		}
		return inStatement(x.State) && slices.Contains(blamedParts[v.Cause], x.Part)
	})
	if sightings >= 3 && share >= 1.0/3 {
		v.MostSeen = &s
	}
}
