package indexes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/postgres/explain"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// A Server is a Postgres server to survey.
type Server struct {
	Name string
	// Connect logs in to a database, or to the usual one for "".
	Connect func(ctx context.Context, database string) (*pgx.Conn, error)
	// Planner opens a session that plans a role's statements. usual is a session in the usual database.
	Planner func(ctx context.Context, usual *pgx.Conn, database, role string) (*explain.Session, error)
	Ledger  *Ledger // nil if the server is no member
}

// Foreign returns a server that is no member.
func Foreign(cfg *pgx.ConnConfig) Server {
	in := func(database string) *pgx.ConnConfig {
		login := cfg.Copy()
		login.Database = cmp.Or(database, cfg.Database)
		return login
	}
	return Server{
		Name: fmt.Sprintf("%s:%d", cfg.Host, cfg.Port),
		Connect: func(ctx context.Context, database string) (*pgx.Conn, error) {
			return pgx.ConnectConfig(ctx, in(database))
		},
		Planner: func(ctx context.Context, _ *pgx.Conn, database, _ string) (*explain.Session, error) {
			return explain.OpenForeign(ctx, in(database))
		},
	}
}

// A Request says what a Survey is to have besides the counters. The zero value asks for nothing else.
type Request struct {
	// Statements asks for the costly ones, which a standby cannot plan itself.
	Statements bool `json:"statements,omitempty"`
	// Findings asks for those. The statements of Others are judged with the server's own.
	Findings bool        `json:"findings,omitempty"`
	Others   []Statement `json:"others,omitempty"`
}

// FindingsWith is the request to a primary whose standbys have given these surveys.
func FindingsWith(standbys []Survey) Request {
	q := Request{Findings: true}
	for _, s := range standbys {
		q.Others = costliest(append(q.Others, s.Statements...))
	}
	return q
}

// surveyor is one run of Server.Survey.
type surveyor struct {
	Server
	usual *pgx.Conn
	out   Survey
}

// Survey visits every database. A database that cannot be read becomes a sentence in Unchecked.
func (s Server) Survey(ctx context.Context, q Request) (Survey, error) {
	usual, err := s.Connect(ctx, "")
	if err != nil {
		return Survey{}, err
	}
	defer usual.Close(ctx) //nolint:errcheck // it has only read
	rows, err := query[serverFacts](ctx, usual, serverSQL)
	if err != nil {
		return Survey{}, fmt.Errorf("list the databases: %w", err)
	}
	facts := rows[0]
	v := surveyor{s, usual, Survey{Server: s.Name, Standby: facts.Standby, Replicated: facts.Replicated, Unrecorded: s.Ledger == nil, Usage: map[string]Usage{}}}
	var statements []Statement
	if q.Statements || q.Findings {
		statements = costliest(append(v.statements(ctx, facts.Databases), q.Others...))
	}
	if q.Statements {
		v.out.Statements = statements
	}
	for _, database := range facts.Databases {
		own := slices.DeleteFunc(slices.Clone(statements), func(st Statement) bool { return st.Database != database })
		const dropped = "3D000"
		if err := v.visit(ctx, database, q.Findings, own); err != nil && pgsession.SQLState(err) != dropped {
			v.skip("the database %s was not checked: %v", database, err)
		}
		if ctx.Err() != nil {
			break
		}
	}
	if s.Ledger != nil {
		s.Ledger.save(facts.Databases)
	}
	return v.out, ctx.Err()
}

func (v *surveyor) skip(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(v.out.Unchecked, text) {
		v.out.Unchecked = append(v.out.Unchecked, text)
	}
}

// mostStatements are planned in one survey.
const mostStatements = 100

func costliest(all []Statement) []Statement {
	all = slices.DeleteFunc(all, func(st Statement) bool { return !explain.Plannable(st.Text) })
	slices.SortStableFunc(all, func(x, y Statement) int { return cmp.Compare(y.seconds(), x.seconds()) })
	return all[:min(len(all), mostStatements)]
}

// statements reads pg_stat_statements in the first database that has it.
func (v *surveyor) statements(ctx context.Context, databases []string) []Statement {
	all, err := readStatements(ctx, v.usual)
	for _, database := range databases {
		if !errors.Is(err, errNoStatements) || v.Ledger != nil {
			break
		}
		if c, failed := v.Connect(ctx, database); failed == nil {
			all, err = readStatements(ctx, c)
			_ = c.Close(ctx)
		}
	}
	if err != nil {
		v.skip("no statement was checked for a missing index: %v", err)
	}
	if slices.ContainsFunc(all, func(st Statement) bool { return st.Text == "<insufficient privilege>" }) {
		v.skip("the statements of other roles were not checked: grant pg_monitor to this one")
	}
	return all
}

func (v *surveyor) visit(ctx context.Context, database string, findings bool, statements []Statement) error {
	c, err := v.Connect(ctx, database)
	if err != nil {
		return err
	}
	defer c.Close(ctx) //nolint:errcheck // it has only read
	usage, err := v.usage(ctx, c, database)
	if err != nil {
		return fmt.Errorf("read the counters: %w", err)
	}
	v.out.Usage[database] = usage
	if !findings {
		return nil
	}
	cat, err := readCatalog(ctx, c, database)
	if err != nil {
		return fmt.Errorf("read the catalog: %w", err)
	}
	invalid, err := ListInvalid(ctx, c)
	if err != nil {
		return fmt.Errorf("list the invalid indexes: %w", err)
	}
	redundant, droppable := cat.surplus()
	v.out.Findings = slices.Concat(v.out.Findings, cat.invalid(invalid), redundant)
	v.out.Droppable = append(v.out.Droppable, droppable...)
	return v.findMissing(ctx, c, cat, statements)
}

func (v *surveyor) usage(ctx context.Context, c *pgx.Conn, database string) (Usage, error) {
	if v.Ledger != nil {
		return v.Ledger.record(ctx, c, database)
	}
	r, err := readCounters(ctx, c)
	return r.unrecorded(), err
}

func (v *surveyor) findMissing(ctx context.Context, c *pgx.Conn, cat *catalog, statements []Statement) error {
	statements, err := withoutVolatile(ctx, c, statements)
	if err != nil {
		return fmt.Errorf("look up functions: %w", err)
	}
	add := func(f Finding, advised bool) {
		if advised {
			v.out.Findings = append(v.out.Findings, f)
		}
	}
	for _, s := range v.scans(ctx, cat, statements) {
		if err := v.readColumns(ctx, c, cat, s.table); err != nil {
			return err
		}
		f, advised := cat.forScan(s)
		add(f, advised)
		if !advised && s.looksForFew() {
			v.skip("a statement reads all of %s in the database %s for few rows, but no index is certain to help: %s", s.table.Name, cat.database, diagnose.UsageText(s.Text))
		}
	}
	for _, t := range cat.list {
		for _, k := range cat.uncheckedKeys(t) {
			if err := v.readColumns(ctx, c, cat, t); err != nil {
				return err
			}
			add(cat.forForeignKey(t, k))
		}
	}
	return nil
}

// scans plans the statements, with one session for each role.
func (v *surveyor) scans(ctx context.Context, cat *catalog, statements []Statement) (scans []scan) {
	byRole := map[string][]Statement{}
	for _, st := range statements {
		byRole[st.Role] = append(byRole[st.Role], st)
	}
	refused := 0
	for _, role := range slices.Sorted(maps.Keys(byRole)) {
		session, err := v.Planner(ctx, v.usual, cat.database, role)
		if err != nil {
			v.skip("statements were not checked for a missing index: %v", err)
			continue
		}
		for _, st := range byRole[role] {
			plan, err := session.Plan(ctx, st.Text)
			if err != nil {
				refused++
			} else if s, found := cat.heaviestScan(st, plan.Root); found {
				scans = append(scans, s)
			}
		}
		session.Close()
	}
	if refused > 0 {
		v.skip("%d of %d costly statements in the database %s could not be planned, as happens without the rights or the search_path that they ran with", refused, len(statements), cat.database)
	}
	return scans
}

var functionCall = regexp.MustCompile(`([\pL_][\pL\d_$]*)"?\s*\(`)

func calledBy(st Statement) (names []string) {
	for _, m := range functionCall.FindAllStringSubmatch(st.Text, -1) {
		names = append(names, strings.ToLower(m[1]))
	}
	return names
}

// withoutVolatile leaves out the statements that call a volatile function. No index answers a
// comparison with one, and the time may be spent there.
func withoutVolatile(ctx context.Context, c *pgx.Conn, statements []Statement) ([]Statement, error) {
	if len(statements) == 0 {
		return nil, nil
	}
	type function struct{ Name string }
	volatile, err := query[function](ctx, c, "SELECT DISTINCT lower(proname) AS name FROM pg_proc WHERE provolatile = 'v'")
	return slices.DeleteFunc(statements, func(st Statement) bool {
		return slices.ContainsFunc(calledBy(st), func(name string) bool { return slices.Contains(volatile, function{name}) })
	}), err
}

// readColumns reads the statistics of a table once.
func (v *surveyor) readColumns(ctx context.Context, c *pgx.Conn, cat *catalog, t *table) error {
	var unread []int64
	for _, leaf := range t.leaves() {
		if leaf.columns == nil {
			unread, leaf.columns = append(unread, int64(leaf.OID)), map[string]column{}
		}
	}
	if len(unread) == 0 {
		return nil
	}
	columns, err := query[column](ctx, c, columnsSQL, unread)
	if err != nil {
		return fmt.Errorf("read the statistics of %s: %w", t.Name, err)
	}
	for _, col := range columns {
		cat.tables[col.Table].columns[col.Name] = col
	}
	if len(columns) == 0 {
		v.skip("%s in the database %s has no statistics that this role may read: run ANALYZE, or grant SELECT", t.Name, cat.database)
	}
	return nil
}
