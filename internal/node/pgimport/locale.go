//go:build linux

package pgimport

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/collation"
)

// This file reports what the source's collations and encoding mean for the copy.

// describeCollations names the collations whose library differs between the two sides.
func describeCollations(ctx context.Context, r *Report, p pair) error {
	source, err := collation.Referenced(ctx, p.source)
	if err != nil {
		return fmt.Errorf("list the source's collations: %w", err)
	}
	target, err := collation.Referenced(ctx, p.target)
	var changed []string
	for _, to := range target {
		i := slices.IndexFunc(source, func(u collation.Use) bool { return pretty(u.Name) == pretty(to.Name) })
		if i < 0 || source[i].Actual == to.Actual {
			continue
		}
		name := to.Name
		if to.OID == collation.DefaultOID {
			name = "the database's default"
		}
		changed = append(changed, fmt.Sprintf("%s (%s %s to %s)", name, to.Provider, cmp.Or(source[i].Actual, "unknown"), cmp.Or(to.Actual, "unknown")))
	}
	r.note("These collations have another version here. Indexes are built anew, but some text may sort, compare or change case differently", changed)
	return err
}

const (
	invalidBytes = "22021"
	fixNames     = "rename each on the source, in a session with client_encoding = SQL_ASCII"
)

// namesSQL returns bytes, which the server does not check against the client's encoding.
const namesSQL = `SELECT convert_to(pg_describe_object(class, id, part), 'SQL_ASCII') FROM (
	SELECT classid, objid, 0 FROM pg_depend WHERE objid >= 16384 AND deptype IN ('n', 'a')
	UNION SELECT tableoid, oid, 0 FROM pg_namespace UNION SELECT 'pg_authid'::regclass, oid, 0 FROM pg_roles
	UNION SELECT 'pg_class'::regclass, attrelid, attnum FROM pg_attribute WHERE attrelid >= 16384 AND attnum > 0 AND NOT attisdropped AND attname ~ '[^ -~]'
) o (class, id, part) WHERE current_setting('server_encoding') = 'SQL_ASCII' ORDER BY 1`

// explainNames returns an obstacle if err comes from names that are not UTF-8, which a database
// with the encoding SQL_ASCII allows.
func explainNames(ctx context.Context, source *pgx.Conn, err error) (Obstacle, bool) {
	if sqlState(err) != invalidBytes {
		return Obstacle{}, false
	}
	objects, _ := column[[]byte](ctx, source, namesSQL) // the caller's error remains
	var names []string
	for _, object := range objects {
		if !utf8.Valid(object) {
			names = append(names, strings.ToValidUTF8(string(object), "?"))
		}
	}
	return Obstacle{Problem: "these names are not valid UTF-8: " + shortList(names), Fix: fixNames}, len(names) > 0
}
