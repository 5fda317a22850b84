package diagnose

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/explain"
)

// Planned has the plans of a statement. At least one of them was read.
type Planned struct {
	Text, Database string // as in Usage
	// Stored is that of the text in pg_stat_statements, and Live that of a session's text, which has its constants.
	Stored, Live *explain.Plan
	// Tables are those of both plans.
	Tables []explain.Table
}

const (
	// planRound bounds one session, in which the recorder takes no sample. The next window has the rest.
	planRound = 500 * time.Millisecond
	// mostPlanned is the number of statements that have a plan. A cheap one needs it for when it becomes costly.
	mostPlanned = 100
	// A statement is planned again after planAge, or after costlyPlanAge if it keeps costlyShare of a session busy.
	planAge, costlyPlanAge, costlyShare = 15 * time.Minute, time.Minute, 0.05
)

// planner decides when a statement's plan is read. It keeps no text with values beyond one reading.
type planner struct {
	pace
	last map[string]planReading
}

// planReading has what a call cost when its plan was read.
type planReading struct {
	at        time.Time
	ms, pages float64
	failed    bool
}

// candidate is the usage of one text, with the database and the role that had the most of it.
type candidate struct {
	Usage
	seconds float64
}

func candidates(all []Usage) []candidate {
	byText := map[string]candidate{}
	for _, u := range all {
		if u.Role == "" || !explain.Plannable(u.Text) || IsPoolStatement(u.Text) {
			continue
		}
		c, known := byText[u.Text], byText[u.Text].Text != ""
		if !known || u.Ms > c.Ms {
			c.Usage = u
		}
		c.seconds = max(c.seconds, u.Ms/1000)
		if u.LongestS >= 1 {
			c.seconds = max(c.seconds, u.SampledS-u.LockS)
		}
		byText[u.Text] = c
	}
	sorted := slices.SortedFunc(maps.Values(byText), func(x, y candidate) int {
		return cmp.Or(cmp.Compare(y.seconds, x.seconds), cmp.Compare(x.Text, y.Text))
	})
	return sorted[:min(len(sorted), mostPlanned)]
}

// needs reports whether a statement's plan is unknown, old, or in doubt.
func (p *planner) needs(c candidate, w Window) bool {
	last, known := p.last[c.Text]
	costly := c.seconds >= costlyShare*w.To.Sub(w.From).Seconds()
	age := w.To.Sub(last.at)
	switch {
	case !known:
		return costly || c.Calls > 1
	case !costly || last.failed:
		return age >= planAge
	}
	differs := func(before, now float64) bool { return now >= 2*before || 2*now <= before }
	return age >= costlyPlanAge || c.Calls > 0 && (c.Ms/c.Calls >= 3*last.ms || differs(last.pages+1, c.Pages/c.Calls+1))
}

// read plans statements of one role in one database. A failure loses only their plans.
func (p *planner) read(ctx context.Context, s *session, w Window) (all []Planned) {
	if !p.due() {
		return nil
	}
	needed := slices.DeleteFunc(candidates(w.Statements), func(c candidate) bool { return !p.needs(c, w) })
	if len(needed) == 0 {
		return nil
	}
	began, first := time.Now(), needed[0]
	defer p.done(began, 0.005)
	needed = slices.DeleteFunc(needed, func(c candidate) bool { return c.Database != first.Database || c.Role != first.Role })
	if p.last == nil || len(p.last) > 20*mostPlanned {
		p.last = map[string]planReading{}
	}
	live, stored := readTexts(ctx, s, needed)
	session, err := explain.Open(ctx, s.conn, first.Database, first.Role)
	if err != nil {
		for _, c := range needed { // the others get their turn
			p.last[c.Text] = planReading{at: w.To.Add(costlyPlanAge - planAge), failed: true}
		}
		return nil
	}
	defer session.Close()
	for n, c := range needed {
		if n > 0 && time.Since(began) > planRound {
			break
		}
		planned, ok := plan(ctx, session, c.Usage, stored[c.queryID], live[c.Text])
		reading := planReading{at: w.To, ms: c.Ms / max(c.Calls, 1), pages: c.Pages / max(c.Calls, 1), failed: !ok}
		if ok {
			all = append(all, planned)
		} else if !p.last[c.Text].failed { // a lock may have been in the way
			reading.at = w.To.Add(costlyPlanAge - planAge)
		}
		p.last[c.Text] = reading
	}
	return all
}

func plan(ctx context.Context, session *explain.Session, of Usage, stored, live string) (planned Planned, ok bool) {
	planned.Text, planned.Database = of.Text, of.Database
	var steps []explain.Node
	read := func(sql string) *explain.Plan {
		p, err := session.Plan(ctx, sql)
		if err != nil {
			return nil
		}
		steps = append(steps, p.Root.All()...)
		return &p
	}
	planned.Stored, planned.Live = read(stored), read(live)
	if len(steps) == 0 {
		return planned, false
	}
	planned.Tables, _ = session.Tables(ctx, steps) // the plans say something without them
	return planned, true
}

const (
	// liveTextsSQL leaves out the texts that the server may have cut.
	liveTextsSQL = `SELECT DISTINCT query FROM pg_catalog.pg_stat_activity WHERE backend_type = 'client backend' AND datname::text = $1
 AND (usename::text = $2 OR usesysid IN (SELECT member FROM pg_catalog.pg_auth_members WHERE pg_get_userbyid(roleid)::text = $2))
 AND ` + isAgent + ` IS NOT TRUE AND octet_length(query) < pg_size_bytes(current_setting('track_activity_query_size')) - 8 LIMIT 100`
	storedTextsSQL = `SELECT queryid, query FROM ` + statementsCall + `(true) WHERE queryid = ANY ($1) AND octet_length(query) <= $2
 AND dbid = (SELECT oid FROM pg_catalog.pg_database WHERE datname::text = $3) AND userid = (SELECT oid FROM pg_catalog.pg_roles WHERE rolname::text = $4)`
)

// readTexts returns the complete texts of statements of one role and database, as far as the server has them.
func readTexts(ctx context.Context, s *session, of []candidate) (live map[string]string, stored map[int64]string) {
	ctx, cancel := context.WithTimeout(ctx, s.deadline)
	defer cancel()
	live, stored = map[string]string{}, map[int64]string{}
	var text string
	var id int64
	rows, _ := s.conn.Query(ctx, liveTextsSQL, of[0].Database, of[0].Role)
	_, _ = pgx.ForEachRow(rows, []any{&text}, func() error {
		live[UsageText(text)] = text
		return nil
	})
	var ids []int64
	for _, c := range of {
		if c.queryID != 0 {
			ids = append(ids, c.queryID)
		}
	}
	if len(ids) > 0 {
		rows, _ = s.conn.Query(ctx, storedTextsSQL, ids, explain.MaxText, of[0].Database, of[0].Role)
		_, _ = pgx.ForEachRow(rows, []any{&id, &text}, func() error {
			stored[id] = text
			return nil
		})
	}
	return live, stored
}
