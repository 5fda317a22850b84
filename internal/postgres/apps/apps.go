// Package apps creates, lists and drops applications' databases and roles, for the agent, the chart
// and deploy. The catalog is its only record. Each change takes effect in one transaction, and a
// repeated one leaves alone what exists.
package apps

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// Server is a primary. The caller runs one change at a time.
type Server struct {
	// SQL runs statements in a new session with SessionSettings. It returns the
	// first value of the last row, if there is one.
	SQL func(ctx context.Context, database, statements string) (string, error)
	// CheckLocale fails if a member lacks a locale of the C library. It may be nil.
	CheckLocale func(ctx context.Context, name string) error
	// EndSessions ends a login's sessions on all members and proxies. DropRole and EndLogin need it.
	EndSessions func(ctx context.Context, login string) error
}

// SessionSettings make commits wait for the standbys, and keep a failed statement, which may hold a
// password's verifier, out of the server's log.
func SessionSettings(major int) pgsession.Settings {
	return pgsession.Superuser(major).With("synchronous_commit", "on", "log_min_error_statement", "panic", "lock_timeout", "20s")
}

// Run implements Server.SQL on an open session.
func Run(ctx context.Context, c *pgx.Conn, statements string) (value string, err error) {
	results, err := c.PgConn().Exec(ctx, statements).ReadAll()
	for _, r := range results {
		if len(r.Rows) > 0 && len(r.FieldDescriptions) > 0 {
			value = string(r.Rows[len(r.Rows)-1][0])
		}
	}
	return value, err
}

// Refusal is the error of a request that cannot be carried out as it is.
type Refusal string

func (r Refusal) Error() string { return string(r) }

func refuse(format string, args ...any) error { return Refusal(fmt.Sprintf(format, args...)) }

// Result is the outcome of a change.
type Result struct {
	Changed  bool   `json:"changed"`
	Database string `json:"database,omitempty"`
	Role     string `json:"role,omitempty"`
	Login    string `json:"login,omitempty"`     // the user name for clients
	OldLogin string `json:"old_login,omitempty"` // the other one of a rotation
	// PasswordSet says that Login now has the password of the request.
	PasswordSet    bool     `json:"password_set"`
	ChannelBinding bool     `json:"channel_binding"` // the password and every client rule allow it
	Warnings       []string `json:"warnings,omitempty"`
	Extensions     []string `json:"extensions,omitempty"` // created in a database that existed
}

const (
	maintenanceDatabase = "postgres"
	maxName             = 63 // bytes; Postgres would cut a longer one

	// kindSetting marks the roles that this package has created. Only a superuser can change it.
	kindSetting  = "holdfast.role"
	kindOwner    = "owner"
	kindReadOnly = "read-only"
)

var (
	reservedRole     = regexp.MustCompile(`^(pg_.*|holdfast|holdfast_.*|postgres|public|none)$`)
	reservedDatabase = regexp.MustCompile(`^(holdfast_(new|import)_.*|postgres|template[01])$`)
)

// CheckName returns why a new role cannot have this name.
func CheckName(name string) error { return checkName(name, reservedRole) }

func checkName(name string, reserved *regexp.Regexp) error {
	switch {
	case name == "" || len(name) > maxName:
		return refuse("the name %q has %d bytes: use 1 to %d", name, len(name), maxName)
	case !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsControl):
		return refuse("the name %q has characters that cannot be printed: choose another", name)
	case reserved.MatchString(name):
		return refuse("Postgres or holdfast reserves the name %q: choose another", name)
	}
	return nil
}

func ident(name string) string   { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }
func literal(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }

// roleOID is an SQL expression.
func roleOID(name string) string {
	return "(SELECT oid FROM pg_authid WHERE rolname::text = " + literal(name) + ")"
}

// transact runs statements in one transaction.
func (s Server) transact(ctx context.Context, database string, statements ...string) error {
	_, err := s.SQL(ctx, database, "BEGIN;\n"+strings.Join(statements, ";\n")+";\nCOMMIT")
	return err
}

// rows decodes a query's rows by the JSON tags of T. The result is never nil.
func rows[T any](ctx context.Context, s Server, database, query string) ([]T, error) {
	text, err := s.SQL(ctx, database, "SELECT coalesce(jsonb_agg(q), '[]') FROM ("+query+") q")
	if err != nil {
		return nil, err
	}
	var all []T
	err = json.Unmarshal([]byte(text), &all)
	return all, err
}

// column returns the values of a query that has one column.
func column(ctx context.Context, s Server, database, query string) (values []string, err error) {
	text, err := s.SQL(ctx, database, "SELECT to_jsonb(ARRAY("+query+"))")
	if err != nil {
		return nil, err
	}
	err = json.Unmarshal([]byte(text), &values)
	return values, err
}
