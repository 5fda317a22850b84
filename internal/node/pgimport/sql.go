//go:build linux

package pgimport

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

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

func ident(name string) string { return pgx.Identifier{name}.Sanitize() }

// literal needs standard_conforming_strings, which every session sets.
func literal(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }

var (
	quotedName = regexp.MustCompile(`"(?:[^"]|"")*"`)
	plainName  = regexp.MustCompile(`^"[a-z_][a-z0-9_]*"$`)
)

// pretty removes the quotes that people do not need from the names in s.
func pretty(s string) string {
	return quotedName.ReplaceAllStringFunc(s, func(name string) string {
		if plainName.MatchString(name) {
			return name[1 : len(name)-1]
		}
		return name
	})
}

func list(names []string) string { return pretty(strings.Join(names, ", ")) }

// shortList is list for messages that need not be complete.
func shortList(names []string) string {
	const most = 10
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", list(names[:most]), len(names)-most)
	}
	return list(names)
}

// setListSQL stores names in a setting of the session, from which a query reads them as an array.
func setListSQL(setting string, names []string) string {
	literals := make([]string, len(names))
	for i, name := range names {
		literals[i] = literal(name)
	}
	return "SELECT set_config(" + literal(setting) + ", ARRAY[" + strings.Join(literals, ", ") + "]::text[]::text, false)"
}

// union appends the items of b that a lacks.
func union(a, b []string) []string {
	return append(slices.Clone(a), slices.DeleteFunc(slices.Clone(b), func(item string) bool { return slices.Contains(a, item) })...)
}

func execAll(ctx context.Context, c *pgx.Conn, statements ...string) error {
	for _, sql := range statements {
		if err := c.PgConn().Exec(ctx, sql).Close(); err != nil {
			return err
		}
	}
	return nil
}

func column[T any](ctx context.Context, c *pgx.Conn, sql string, args ...any) ([]T, error) {
	rows, _ := c.Query(ctx, sql, args...) // CollectRows returns the error
	return pgx.CollectRows(rows, pgx.RowTo[T])
}

func value[T any](ctx context.Context, c *pgx.Conn, sql string, args ...any) (v T, err error) {
	err = c.QueryRow(ctx, sql, args...).Scan(&v)
	return v, err
}

// records maps each row's columns to the fields of T by name.
func records[T any](ctx context.Context, c *pgx.Conn, sql string, args ...any) ([]T, error) {
	return column[T](ctx, c, "SELECT to_json(q) FROM ("+sql+") q", args...)
}

func record[T any](ctx context.Context, c *pgx.Conn, sql string, args ...any) (T, error) {
	return value[T](ctx, c, "SELECT to_json(q) FROM ("+sql+") q", args...)
}

func queryLSN(ctx context.Context, c *pgx.Conn, expression string) (wal.LSN, error) {
	text, err := value[string](ctx, c, "SELECT "+expression+"::text")
	if err != nil {
		return 0, err
	}
	return wal.ParseLSN(text)
}

// closeConn closes c, which may be nil, without waiting for a hung server.
func closeConn(c *pgx.Conn) {
	if c == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	_ = c.Close(ctx)
}

// majorSQL is the server's major version.
const majorSQL = `current_setting('server_version_num')::int / 10000`

var repeatableRead = pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}

const beginSnapshotSQL = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"

func useSnapshot(ctx context.Context, c *pgx.Conn, name string) error {
	return execAll(ctx, c, beginSnapshotSQL+"; SET TRANSACTION SNAPSHOT "+literal(name))
}

// SQLSTATE codes.
const (
	invalidBytes          = "22021"
	insufficientPrivilege = "42501"
	undefinedTable        = "42P01"
	tooManyConnections    = "53300"
	undefinedFile         = "58P01"
	internalError         = "XX000" // Neon's proxy gives every failed login this code
)

func sqlState(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	}
	return ""
}

func refusedByServer(err error) bool { return sqlState(err) != "" }

// isUndefined reports whether a statement named an object that does not exist.
func isUndefined(err error) bool {
	return slices.Contains([]string{undefinedTable, "42883", "42704", "42703", "3F000"}, sqlState(err))
}

// hasClass reports whether err has an SQLSTATE that begins with one of the prefixes.
func hasClass(err error, prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(sqlState(err), p) })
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
