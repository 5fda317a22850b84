package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/settings"
)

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
	if pgsql.SQLState(err) != pgsql.InvalidBytes {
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
