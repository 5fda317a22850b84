//go:build linux

package pgimport

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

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

// backoff is the delay before the next attempt: 1 s, doubling to 30 s.
func backoff(failures int) time.Duration {
	return min(time.Second<<min(max(failures-1, 0), 5), 30*time.Second)
}
