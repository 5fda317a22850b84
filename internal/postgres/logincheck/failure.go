package logincheck

import (
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
)

// Kind is the reason for a Failure.
type Kind string

// The kinds. All but IgnoredSetting keep the role out.
const (
	NoLogin        Kind = "no-login"
	NoDatabase     Kind = "no-database"
	NoConnect      Kind = "no-connect"
	Limit          Kind = "connection-limit"
	Library        Kind = "library"
	FatalSetting   Kind = "fatal-setting"
	IgnoredSetting Kind = "ignored-setting" // the session starts with a warning, and without the setting
)

// A Failure is a login that is refused, or that starts without one of its settings.
type Failure struct {
	Login
	Kind    Kind   `json:"kind"`
	Setting string `json:"setting,omitempty"`
	Cause   string `json:"cause"`

	// ForRole and ForDatabase say where the setting or the limit is stored. With neither, it
	// applies to the whole server.
	ForRole     bool `json:"for_role,omitempty"`
	ForDatabase bool `json:"for_database,omitempty"`
}

// Problem says what happens to the login.
func (f Failure) Problem() string {
	switch {
	case f.Kind == IgnoredSetting:
		return fmt.Sprintf("role %s starts sessions in database %s without its setting %s: %s", f.Role, f.Database, f.Setting, f.Cause)
	case f.Setting != "":
		return fmt.Sprintf("role %s cannot log in to database %s, because of %s: %s", f.Role, f.Database, f.Setting, f.Cause)
	}
	return fmt.Sprintf("role %s cannot log in to database %s: %s", f.Role, f.Database, f.Cause)
}

// SQL returns a statement that removes the cause, or "" if that is not stored with the role or
// the database.
func (f Failure) SQL() string {
	role, database := pgx.Identifier{f.Role}.Sanitize(), pgx.Identifier{f.Database}.Sanitize()
	var alter string
	switch {
	case f.Kind == NoLogin:
		return "ALTER ROLE " + role + " LOGIN"
	case f.Kind == NoDatabase:
		return "ALTER DATABASE " + database + " ALLOW_CONNECTIONS true"
	case f.Kind == NoConnect:
		return "GRANT CONNECT ON DATABASE " + database + " TO " + role
	case f.ForRole && f.ForDatabase:
		alter = "ALTER ROLE " + role + " IN DATABASE " + database
	case f.ForRole:
		alter = "ALTER ROLE " + role
	case f.ForDatabase:
		alter = "ALTER DATABASE " + database
	default:
		return ""
	}
	if f.Kind == Limit {
		return alter + " CONNECTION LIMIT -1"
	}
	return alter + " RESET " + pgx.Identifier(strings.Split(f.Setting, ".")).Sanitize()
}

// Fix says what to do.
func (f Failure) Fix() string {
	remove := "run " + f.SQL()
	if f.SQL() == "" {
		remove = "remove the setting from the server's configuration, or with ALTER ROLE ALL RESET"
	}
	switch {
	case f.Kind == Library:
		return "install the library on every member, or " + remove
	case f.Setting != "":
		return "correct the setting, or " + remove
	}
	return remove
}

func (f Failure) Error() string { return f.Problem() + ": " + f.Fix() }

// Since returns the failures of after that before does not have.
func Since(before, after []Failure) []Failure {
	type key struct {
		Login
		kind    Kind
		setting string
	}
	known := map[key]bool{}
	for _, f := range before {
		known[key{f.Login, f.Kind, f.Setting}] = true
	}
	return slices.DeleteFunc(slices.Clone(after), func(f Failure) bool { return known[key{f.Login, f.Kind, f.Setting}] })
}

// Distinct keeps the first of the failures that have the same fix. One setting of a database
// fails for each of its roles.
func Distinct(failures []Failure) []Failure {
	seen := map[string]bool{}
	return slices.DeleteFunc(slices.Clone(failures), func(f Failure) bool {
		key := f.Setting + " " + f.Fix()
		repeated := seen[key]
		seen[key] = true
		return repeated
	})
}
