package postgres

import (
	"path"
	"slices"
	"strings"
)

// dataEntries are the entries of a data directory that a copy of the database cannot do without.
var dataEntries = []string{"PG_VERSION", "base", "global", "pg_commit_ts", "pg_logical", "pg_multixact", "pg_tblspc", "pg_twophase", "pg_xact"}

// HoldsData reports whether a path relative to the data directory is part of the database.
// Temporary files are not.
func HoldsData(name string) bool {
	parts := strings.Split(path.Clean(name), "/")
	return slices.Contains(dataEntries, parts[0]) && !slices.ContainsFunc(parts, func(p string) bool { return strings.HasPrefix(p, "pgsql_tmp") })
}
