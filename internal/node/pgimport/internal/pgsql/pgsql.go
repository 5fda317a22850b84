// Package pgsql quotes names, runs queries and classifies their errors. It knows nothing about imports.
package pgsql

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

func Ident(name string) string { return pgx.Identifier{name}.Sanitize() }

// Literal needs standard_conforming_strings, which every session sets.
func Literal(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }

var (
	QuotedName = regexp.MustCompile(`"(?:[^"]|"")*"`)
	plainName  = regexp.MustCompile(`^"[a-z_][a-z0-9_]*"$`)
)

// Pretty removes the quotes that people do not need from the names in s.
func Pretty(s string) string {
	return QuotedName.ReplaceAllStringFunc(s, func(name string) string {
		if plainName.MatchString(name) {
			return name[1 : len(name)-1]
		}
		return name
	})
}

func List(names []string) string { return Pretty(strings.Join(names, ", ")) }

// ShortList is List for messages that need not be complete.
func ShortList(names []string) string {
	const most = 10
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", List(names[:most]), len(names)-most)
	}
	return List(names)
}

// SetListSQL stores names in a setting of the session, from which a query reads them as an array.
func SetListSQL(setting string, names []string) string {
	literals := make([]string, len(names))
	for i, name := range names {
		literals[i] = Literal(name)
	}
	return "SELECT set_config(" + Literal(setting) + ", ARRAY[" + strings.Join(literals, ", ") + "]::text[]::text, false)"
}

// Union appends the items of b that a lacks.
func Union(a, b []string) []string {
	return append(slices.Clone(a), slices.DeleteFunc(slices.Clone(b), func(item string) bool { return slices.Contains(a, item) })...)
}

func Exec(ctx context.Context, c *pgx.Conn, statements ...string) error {
	for _, sql := range statements {
		if err := c.PgConn().Exec(ctx, sql).Close(); err != nil {
			return err
		}
	}
	return nil
}

func Column[T any](ctx context.Context, c *pgx.Conn, sql string, args ...any) ([]T, error) {
	rows, _ := c.Query(ctx, sql, args...) // CollectRows returns the error
	return pgx.CollectRows(rows, pgx.RowTo[T])
}

func Value[T any](ctx context.Context, c *pgx.Conn, sql string, args ...any) (v T, err error) {
	err = c.QueryRow(ctx, sql, args...).Scan(&v)
	return v, err
}

// Records maps each row's columns to the fields of T by name.
func Records[T any](ctx context.Context, c *pgx.Conn, sql string, args ...any) ([]T, error) {
	return Column[T](ctx, c, "SELECT to_json(q) FROM ("+sql+") q", args...)
}

func Record[T any](ctx context.Context, c *pgx.Conn, sql string, args ...any) (T, error) {
	return Value[T](ctx, c, "SELECT to_json(q) FROM ("+sql+") q", args...)
}

func QueryLSN(ctx context.Context, c *pgx.Conn, expression string) (wal.LSN, error) {
	text, err := Value[string](ctx, c, "SELECT "+expression+"::text")
	if err != nil {
		return 0, err
	}
	return wal.ParseLSN(text)
}

// Close closes c, which may be nil, without waiting for a hung server.
func Close(c *pgx.Conn) {
	if c == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	_ = c.Close(ctx)
}

// MajorSQL is the server's major version.
const MajorSQL = `current_setting('server_version_num')::int / 10000`

var RepeatableRead = pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}

const BeginSnapshotSQL = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"

func UseSnapshot(ctx context.Context, c *pgx.Conn, name string) error {
	return Exec(ctx, c, BeginSnapshotSQL+"; SET TRANSACTION SNAPSHOT "+Literal(name))
}

// SQLSTATE codes.
const (
	InvalidBytes          = "22021"
	InsufficientPrivilege = "42501"
	UndefinedTable        = "42P01"
	TooManyConnections    = "53300"
	UndefinedFile         = "58P01"
	InternalError         = "XX000" // Neon's proxy gives every failed login this code
)

func RefusedByServer(err error) bool { return pgsession.SQLState(err) != "" }

// IsUndefined reports whether a statement named an object that does not exist.
func IsUndefined(err error) bool {
	return slices.Contains([]string{UndefinedTable, "42883", "42704", "42703", "3F000"}, pgsession.SQLState(err))
}

// HasClass reports whether err has an SQLSTATE that begins with one of the prefixes.
func HasClass(err error, prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(pgsession.SQLState(err), p) })
}

// DescribeError adds a server's details, which name the row or the function.
func DescribeError(err error) string {
	text := err.Error()
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		for _, more := range []string{e.Detail, e.Hint, e.Where} {
			if more != "" {
				text += "; " + Shorten(strings.TrimSuffix(more, "."))
			}
		}
	}
	return text
}

func Shorten(text string) string {
	const most = 300
	if runes := []rune(strings.Join(strings.Fields(text), " ")); len(runes) > most {
		return string(runes[:most]) + "…"
	}
	return strings.Join(strings.Fields(text), " ")
}

// alwaysEnabledSQL lists what fires although session_replication_role is replica: event triggers, and
// the triggers and rules of table $1. Each row has the statements that disable and enable one.
const alwaysEnabledSQL = `SELECT format(template, 'DISABLE') AS off, ` +
	`format(template, CASE mode WHEN 'A' THEN 'ENABLE ALWAYS' ELSE 'ENABLE REPLICA' END) AS on FROM (
	SELECT 'ALTER EVENT TRIGGER ' || replace(quote_ident(evtname), '%', '%%') || ' %s', evtenabled, 1 FROM pg_event_trigger
	UNION ALL SELECT 'ALTER TABLE ONLY ' || replace($1, '%', '%%') || ' %s TRIGGER ' || replace(quote_ident(tgname), '%', '%%'), tgenabled, 2
		FROM pg_trigger WHERE tgrelid = to_regclass(nullif($1, ''))
	UNION ALL SELECT 'ALTER TABLE ONLY ' || replace($1, '%', '%%') || ' %s RULE ' || replace(quote_ident(rulename), '%', '%%'), ev_enabled, 2
		FROM pg_rewrite WHERE ev_class = to_regclass(nullif($1, ''))
) o (template, mode, rank) WHERE mode IN ('A', 'R') ORDER BY rank`

// WithoutTriggers runs work in a transaction in which no event trigger fires, nor anything on the named
// table. No other session sees them disabled. This keeps the user's code from running before the cutover.
func WithoutTriggers(ctx context.Context, target *pgx.Conn, table string, work func() error) error {
	return pgx.BeginFunc(ctx, target, func(pgx.Tx) error {
		switches, err := Records[struct{ Off, On string }](ctx, target, alwaysEnabledSQL, table)
		if err != nil {
			return err
		}
		var off, on []string
		for _, s := range switches {
			off, on = append(off, s.Off), append(on, s.On)
		}
		if err := Exec(ctx, target, off...); err != nil {
			return err
		}
		if err := work(); err != nil {
			return err
		}
		slices.Reverse(on) // event triggers last, or they would see the ALTER TABLE
		return Exec(ctx, target, on...)
	})
}

// ExecWithoutTriggers runs each statement in a transaction of its own.
func ExecWithoutTriggers(ctx context.Context, target *pgx.Conn, statements ...string) error {
	for _, sql := range statements {
		if err := WithoutTriggers(ctx, target, "", func() error { return Exec(ctx, target, sql) }); err != nil {
			return err
		}
	}
	return nil
}
