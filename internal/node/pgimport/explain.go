//go:build linux

package pgimport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// This file decides whether an error of the copy would recur, and turns it into an obstacle.

const undefinedTable = "42P01"

// isUndefined reports whether a statement named an object that does not exist.
func isUndefined(err error) bool {
	return slices.Contains([]string{undefinedTable, "42883", "42704", "42703", "3F000"}, sqlState(err))
}

// hasClass reports whether err has an SQLSTATE that begins with one of the prefixes.
func hasClass(err error, prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(sqlState(err), p) })
}

// isPermanent reports whether a server rejected a statement for what it says, rather than for when
// it came. Lost connections, lock conflicts, cancellations and exhausted slots can pass.
func isPermanent(err error) bool {
	if _, rejected := errors.AsType[*statementError](err); rejected || isRefusal(err) {
		return true
	}
	if _, known := errors.AsType[*obstacleError](err); known {
		return true
	}
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && e.SeverityUnlocalized == "ERROR" && !hasClass(err, "08", "40", "53300", "53400", "55006", "55P03", "57", "58030", "72")
}

// rejection makes a refusal of an error that only the user can correct.
func rejection(doing string, err error) error {
	if isPermanent(err) {
		return refuse("this cluster cannot %s: %s", doing, describeError(err))
	}
	return err
}

// describeError adds a server's details, which name the row or the function.
func describeError(err error) string {
	text := err.Error()
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		for _, more := range []string{e.Detail, e.Hint, e.Where} {
			if more != "" {
				text += "; " + shorten(strings.TrimSuffix(more, "."))
			}
		}
	}
	return text
}

func shorten(text string) string {
	const most = 300
	if runes := []rune(strings.Join(strings.Fields(text), " ")); len(runes) > most {
		return string(runes[:most]) + "…"
	}
	return strings.Join(strings.Fields(text), " ")
}

// statementError is a statement of pg_dump or pg_restore that a server rejected. Neither program
// prints the SQLSTATE.
type statementError struct {
	doing, message, context, statement string
	detailed                           bool // a constraint names the row that it rejects
}

func (e *statementError) Error() string {
	text := e.doing + ": " + e.message
	if e.context != "" {
		text += "; " + e.context
	}
	if e.statement != "" {
		text += "; the statement was " + pretty(e.statement)
	}
	return text
}

var (
	serverLine  = regexp.MustCompile(`(?m)\b(ERROR|DETAIL|HINT|CONTEXT):  (.*?)\.?$`)
	commandText = regexp.MustCompile(`(?s)Command was: (?:--[^\n]*\n|\s)*(.*?)(?:\bOPTIONS\b|;\n|$)`) // options can hold passwords
)

// programError picks a server's error from the output of a program that failed.
func programError(doing, output string, err error) error {
	if err == nil {
		return nil
	}
	e := &statementError{doing: doing}
	for _, m := range serverLine.FindAllStringSubmatch(output, -1) {
		switch {
		case m[1] == "ERROR" && e.message != "": // of another job
		case m[1] == "ERROR":
			e.message = m[2]
		case e.message == "":
		case m[1] == "CONTEXT":
			_, rest, _ := strings.Cut(output, "CONTEXT:  ") // it has a line for each function
			rest, _, _ = strings.Cut(rest, "Command was:")
			e.context = shorten(rest)
		default:
			e.message, e.detailed = e.message+"; "+shorten(m[2]), e.detailed || m[1] == "DETAIL"
		}
	}
	if e.message == "" {
		return err
	}
	if m := commandText.FindStringSubmatch(output); m != nil {
		e.statement = shorten(m[1])
	}
	return e
}

const fixRows = "correct or delete those rows on the source, or create the constraint again there as NOT VALID"

func fixExcluded(schema string) string {
	return "it needs schema " + schema + ": import that schema too, or drop the object on the source"
}

// explain finds the fix for an error of the transfer.
func (t *transfer) explain(ctx context.Context, err error) Obstacle {
	if e, ok := errors.AsType[*obstacleError](err); ok {
		return e.Obstacle
	}
	if o, found := explainNames(ctx, t.pair.source, err); found {
		return o
	}
	o := Obstacle{Problem: describeError(err)}
	var where, statement string
	var detailed bool
	if e, ok := errors.AsType[*statementError](err); ok {
		where, statement, detailed = e.context, e.statement, e.detailed
	} else if e, ok := errors.AsType[*pgconn.PgError](err); ok && isUndefined(err) {
		where = e.Where
	}
	excluded := slices.IndexFunc(t.ExcludeSchemas, func(name string) bool { return strings.Contains(o.Problem, ident(name)) })
	switch pin := t.pinSearchPaths(ctx, where); {
	case excluded >= 0:
		o.Fix = fixExcluded(t.ExcludeSchemas[excluded])
	case pin != "":
		o.Fix = pin + " if it uses a name without a schema, because restores and replication run with an empty search_path"
	case strings.HasPrefix(statement, `CREATE EXTENSION IF NOT EXISTS "pg_cron"`):
		o.Fix = "add pg_cron to shared_preload_libraries and set cron.database_name=" + t.Database + " with `holdfast config set`, then run `holdfast restart --rolling`"
	case strings.HasPrefix(statement, "CREATE EXTENSION "):
		o.Fix = "set the extension up on every member, which may need shared_preload_libraries, or drop it on the source"
	case hasClass(err, "23") || detailed && strings.Contains(statement, " FOREIGN KEY ("):
		o.Fix = fixRows
	case detailed && (strings.HasPrefix(statement, "CREATE UNIQUE INDEX ") || strings.Contains(statement, " ADD CONSTRAINT ")):
		o.Fix = "remove the conflicting rows on the source, and REINDEX the table there"
	case hasClass(err, "53100"):
		o.Fix = "free or add disk space"
	case hasClass(err, "53200"):
		o.Fix = "follow the server's hint; a database with many tables needs a higher max_locks_per_transaction on both sides"
	case isRefusal(err):
		o.Fix = "install what the setting needs on every member, or change the setting on the source"
	default:
		o.Fix = "change or drop the object on the source, or leave its schema out with --exclude-schema. " +
			"If the source's version is newer, install the newest minor release of PostgreSQL on every member"
	}
	return o
}

// pinSearchPaths returns statements that give the functions in an error's context the search_path
// that their owners have.
func (t *transfer) pinSearchPaths(ctx context.Context, where string) string {
	if where == "" {
		return ""
	}
	type function struct{ Name, Signature, Owner string }
	functions, _ := records[function](ctx, t.pair.source, `SELECT proname AS name, p.oid::regprocedure AS signature, pg_get_userbyid(proowner) AS owner
		FROM pg_proc p WHERE p.oid >= 16384 AND prokind = 'f' AND strpos($1, proname) > 0
		AND NOT EXISTS (SELECT FROM unnest(proconfig) item WHERE starts_with(item, 'search_path=')) ORDER BY 1`, where) // the general fix remains
	defaults, _ := serverDefaults(ctx, t.pair.source)
	var statements []string
	for _, f := range functions {
		// A context names a function as name(arguments) or as "name".
		if name := regexp.QuoteMeta(f.Name); !regexp.MustCompile(`[ .]` + name + `\(|"` + name + `"`).MatchString(where) {
			continue
		}
		path := cmp.Or(defaults["search_path"], "public")
		settings, _ := roleSettings(ctx, t.pair.source, f.Owner)
		for _, setting := range settings {
			if text, ok := strings.CutPrefix(setting, "search_path="); ok {
				path = text
			}
		}
		// The apply worker is another user than the application.
		value := strings.ReplaceAll(settingValue("search_path", path), literal("$user"), literal(f.Owner))
		statements = append(statements, fmt.Sprintf("ALTER FUNCTION %s SET search_path = %s;", f.Signature, value))
	}
	return strings.Join(statements, " ")
}
