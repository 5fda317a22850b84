// Package transfer runs copyschema and copyrows in their order, for the first copy and for the check's rehearsal.
package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/compare"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/copyrows"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/copyschema"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/settings"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// Transfer fills an empty database from one snapshot of the source. The first copy and its
// rehearsal run the same code, and differ in the target.
type Transfer struct {
	state.Spec
	Pair        connect.Pair // neither session is in a transaction
	Source      *connect.Source
	Target      connect.Server
	Programs    localpg.Install
	Dir         string // for the dump of the schema
	Publication string
	Sample      bool // copy a few rows of each table
	SetStep     func(string)
	Prepare     func(context.Context) error // copies the roles and the settings

	before  catalog.Schema // of the source
	began   bool           // to read the source
	untried []string       // tables whose checks need rows that the sample lacks
}

// Outcome is how the copy differs from the source.
type Outcome struct {
	Baseline catalog.Baseline
	Notes    []string
}

// ReadSourceSchema must precede Run and the creation of its snapshot.
func (t *Transfer) ReadSourceSchema(ctx context.Context) (err error) {
	t.before, err = catalog.ReadSchema(ctx, t.Pair.Source, t.Publication)
	return err
}

// Run copies the schema and the rows as of snap, and closes snap's connection. With a zero snap, it takes a snapshot of its own.
func (t *Transfer) Run(ctx context.Context, snap connect.Snapshot) (o Outcome, err error) {
	t.began = true
	holder, err := t.Source.Connect(ctx)
	if err != nil {
		pgsql.Close(snap.Conn)
		return o, err
	}
	defer pgsql.Close(holder)
	if t.Publication != "" { // only a rehearsal gives up on a table that is locked
		_ = pgsql.Exec(ctx, holder, "SET lock_timeout = 0") // the next statement reports a lost connection
	}
	name, tables, err := copyrows.HoldSnapshot(ctx, holder, snap)
	if err != nil {
		return o, err
	}
	t.SetStep("dumping the schema")
	d := &copyschema.Dump{Spec: t.Spec, Source: t.Source, Target: t.Target, Programs: t.Programs, Dir: t.Dir, Publication: t.Publication, Sample: t.Sample}
	if err := d.Write(ctx, name); err != nil {
		return o, err
	}
	after, err := catalog.ReadSchema(ctx, t.Pair.Source, t.Publication)
	if err != nil {
		return o, err
	}
	if err := t.Prepare(ctx); err != nil { // after the dump, which may name new roles
		return o, err
	}
	if err := d.ReadPlan(ctx, holder, t.Pair.Target); err != nil {
		return o, err
	}
	t.SetStep("restoring the schema")
	if err := d.RestoreTables(ctx); err != nil {
		return o, err
	}
	if _, err := copyschema.SyncUndumped(ctx, t.Pair); err != nil {
		return o, err
	}
	t.SetStep("copying the rows")
	if t.untried, err = copyrows.Tables(ctx, t.Source, t.Target, t.Spec, name, tables, t.Sample); err != nil {
		return o, err
	}
	pgsql.Close(holder) // the source can vacuum and alter its tables again
	if o.Notes, err = t.finish(ctx, d); err != nil {
		return o, err
	}
	restored, err := catalog.ReadSchema(ctx, t.Pair.Target, t.Publication)
	if err != nil {
		return o, err
	}
	o.Baseline = catalog.NewBaseline(t.before, after, restored)
	notes, err := compare.RightsNotes(ctx, o.Baseline, t.Pair, t.Publication)
	o.Notes = append(o.Notes, notes...)
	return o, err
}

// finish does what follows the rows. It returns notes on what differs from the source.
func (t *Transfer) finish(ctx context.Context, d *copyschema.Dump) (notes []string, err error) {
	p := t.Pair
	if !t.Sample {
		if err := copyrows.SyncLargeObjects(ctx, p); err != nil {
			return nil, err
		}
	}
	if err := copyschema.SyncPublicComment(ctx, p); err != nil {
		return nil, err
	}
	if err := copyrows.SyncSequences(ctx, p); err != nil {
		return nil, err
	}
	t.SetStep("restoring indexes and constraints")
	if err := d.RestoreIndexes(ctx); err != nil {
		return nil, err
	}
	adopted, err := copyschema.SyncOwners(ctx, p)
	if err != nil {
		return nil, err
	}
	lost, err := copyschema.SyncPrivileges(ctx, p)
	if err != nil {
		return nil, err
	}
	unreadable, err := copyschema.CompleteUserMappings(ctx, p)
	if err != nil {
		return nil, err
	}
	t.SetStep("refreshing materialized views")
	// A view's query may reject a sample that lacks rows, but must be able to find its objects.
	remote, err := copyrows.RefreshMatviews(ctx, p, false)
	if sampleLacksRows := t.Sample && copyrows.RejectsRows(err); err != nil && !sampleLacksRows {
		return nil, err
	}
	if err := d.RestoreEventTriggers(ctx); err != nil {
		return nil, err
	}
	var r report.Report
	if !t.Sample {
		changed, err := compare.Matviews(ctx, p)
		if err != nil {
			return nil, err
		}
		r.AddNote("These materialized views get another number of rows here. Either the source's are out of date, or they depend on the session that "+
			"refreshes them; then refresh them yourself after the cutover", changed)
	}
	slices.Sort(t.untried)
	r.AddNote("The check constraints of these tables reject the rehearsal's sample, "+
		"probably because they read other rows, so only the first copy tests them", t.untried)
	r.AddNote("These objects of extensions cannot keep their owners, and belong to "+connect.Superuser+" here", adopted)
	r.AddNote("These objects do not exist in this cluster's version, so their privileges are left out", lost)
	r.AddNote("These materialized views read foreign tables, so they stay empty until the cutover refreshes them", remote)
	r.AddNote("The options of these user mappings are unreadable; set them here after the first copy", unreadable)
	err = compare.DescribeCopy(ctx, &r, p)
	return r.Notes, err
}

// AfterFailure decides whether another attempt could succeed.
func (t *Transfer) AfterFailure(ctx context.Context, err error) error {
	interrupted := ctx.Err() != nil || errors.Is(err, state.ErrStore)
	if interrupted || !t.Pair.Alive(ctx) {
		return err // a server went away, which does not count as a failure
	}
	now, readErr := catalog.ReadSchema(ctx, t.Pair.Source, t.Publication)
	switch sameSchema := readErr == nil && maps.Equal(now, t.before); {
	case sameSchema && report.IsPermanent(err):
		o := t.Explain(ctx, err)
		return &state.PermanentError{Reason: o.Problem + ". Fix: " + o.Fix}
	case t.began:
		return &state.RestartError{Reason: err.Error()}
	}
	return err // nothing was read yet, so the source is not burdened
}

const FixRows = "correct or delete those rows on the source, or create the constraint again there as NOT VALID"

func FixExcluded(schema string) string {
	return "it needs schema " + schema + ": import that schema too, or drop the object on the source"
}

// Explain turns an error of the transfer into an obstacle with its fix.
func (t *Transfer) Explain(ctx context.Context, err error) report.Obstacle {
	if e, ok := errors.AsType[*report.ObstacleError](err); ok {
		return e.Obstacle
	}
	if o, found := ExplainNames(ctx, t.Pair.Source, err); found {
		return o
	}
	o := report.Obstacle{Problem: pgsql.DescribeError(err)}
	var where, statement string
	var detailed bool
	if e, ok := errors.AsType[*report.StatementError](err); ok {
		where, statement, detailed = e.Context, e.Statement, e.Detailed
	} else if e, ok := errors.AsType[*pgconn.PgError](err); ok && pgsql.IsUndefined(err) {
		where = e.Where
	}
	excluded := slices.IndexFunc(t.ExcludeSchemas, func(name string) bool { return strings.Contains(o.Problem, pgsql.Ident(name)) })
	violatesKey := detailed && strings.Contains(statement, " FOREIGN KEY (")
	conflicts := detailed && (strings.HasPrefix(statement, "CREATE UNIQUE INDEX ") || strings.Contains(statement, " ADD CONSTRAINT "))
	switch pin := t.pinSearchPaths(ctx, where); {
	case excluded >= 0:
		o.Fix = FixExcluded(t.ExcludeSchemas[excluded])
	case pin != "":
		o.Fix = pin + " if it uses a name without a schema, because restores and replication run with an empty search_path"
	case strings.HasPrefix(statement, `CREATE EXTENSION IF NOT EXISTS "pg_cron"`):
		o.Fix = "add pg_cron to shared_preload_libraries and set cron.database_name=" + t.Database +
			" with `holdfast config set`, then run `holdfast restart --rolling`"
	case strings.HasPrefix(statement, "CREATE EXTENSION "):
		o.Fix = "set the extension up on every member, which may need shared_preload_libraries, or drop it on the source"
	case pgsql.HasClass(err, "23") || violatesKey:
		o.Fix = FixRows
	case conflicts:
		o.Fix = "remove the conflicting rows on the source, and REINDEX the table there"
	case pgsql.HasClass(err, "53100"):
		o.Fix = "free or add disk space"
	case pgsql.HasClass(err, "53200"):
		o.Fix = "follow the server's hint; a database with many tables needs a higher max_locks_per_transaction on both sides"
	case report.IsRefusal(err):
		o.Fix = "install what the setting needs on every member, or change the setting on the source"
	default:
		o.Fix = "change or drop the object on the source, or leave its schema out with --exclude-schema. " +
			"If the source's version is newer, install the newest minor release of PostgreSQL on every member"
	}
	return o
}

// pinSearchPaths returns statements that give the functions in an error's context the search_path
// that their owners have.
func (t *Transfer) pinSearchPaths(ctx context.Context, where string) string {
	if where == "" {
		return ""
	}
	type function struct{ Name, Signature, Owner string }
	functions, _ := pgsql.Records[function](ctx, t.Pair.Source, `SELECT proname AS name, p.oid::regprocedure AS signature, pg_get_userbyid(proowner) AS owner
		FROM pg_proc p WHERE p.oid >= 16384 AND prokind = 'f' AND strpos($1, proname) > 0
		AND NOT EXISTS (SELECT FROM unnest(proconfig) item WHERE starts_with(item, 'search_path=')) ORDER BY 1`, where) // the general fix remains
	defaults, _ := settings.ServerDefaults(ctx, t.Pair.Source)
	var statements []string
	for _, f := range functions {
		// A context names a function as name(arguments) or as "name".
		if name := regexp.QuoteMeta(f.Name); !regexp.MustCompile(`[ .]` + name + `\(|"` + name + `"`).MatchString(where) {
			continue
		}
		path := cmp.Or(defaults["search_path"], "public")
		ownerSettings, _ := settings.OfRole(ctx, t.Pair.Source, f.Owner)
		for _, setting := range ownerSettings {
			if text, ok := strings.CutPrefix(setting, "search_path="); ok {
				path = text
			}
		}
		// The apply worker is another user than the application.
		value := strings.ReplaceAll(settings.Value("search_path", path), pgsql.Literal("$user"), pgsql.Literal(f.Owner))
		statements = append(statements, fmt.Sprintf("ALTER FUNCTION %s SET search_path = %s;", f.Signature, value))
	}
	return strings.Join(statements, " ")
}

const fixNames = "rename each on the source, in a session with client_encoding = SQL_ASCII"

// namesSQL returns bytes, which the server does not check against the client's encoding.
const namesSQL = `SELECT convert_to(pg_describe_object(class, id, part), 'SQL_ASCII') FROM (
	SELECT classid, objid, 0 FROM pg_depend WHERE objid >= 16384 AND deptype IN ('n', 'a')
	UNION SELECT tableoid, oid, 0 FROM pg_namespace UNION SELECT 'pg_authid'::regclass, oid, 0 FROM pg_roles
	UNION SELECT 'pg_class'::regclass, attrelid, attnum FROM pg_attribute WHERE attrelid >= 16384 AND attnum > 0 AND NOT attisdropped AND attname ~ '[^ -~]'
) o (class, id, part) WHERE current_setting('server_encoding') = 'SQL_ASCII' ORDER BY 1`

// ExplainNames returns an obstacle if err comes from names that are not UTF-8, which a database
// with the encoding SQL_ASCII allows.
func ExplainNames(ctx context.Context, source *pgx.Conn, err error) (report.Obstacle, bool) {
	if pgsession.SQLState(err) != pgsql.InvalidBytes {
		return report.Obstacle{}, false
	}
	objects, _ := pgsql.Column[[]byte](ctx, source, namesSQL) // the caller's error remains
	var names []string
	for _, object := range objects {
		if !utf8.Valid(object) {
			names = append(names, strings.ToValidUTF8(string(object), "?"))
		}
	}
	return report.Obstacle{Problem: "these names are not valid UTF-8: " + pgsql.ShortList(names), Fix: fixNames}, len(names) > 0
}
