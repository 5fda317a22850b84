package pool

import (
	"maps"
	"slices"
	"strings"
)

// storedExpressions are a database's defaults, constraints, policies and trigger conditions that call one
// of the sessionFunctions. Each table has some expressions, and they are slow to search. So they are
// divided into buckets by OID, and only a bucket whose rows have changed is searched again.
//
// The key of a bucket is its number and a digest of its rows' versions, which is the same on every member.
type storedExpressions map[string][]definition

// sql returns a row with each bucket's key, and one with the key and the text of each call in a bucket that is not known.
// search_path must begin with pg_catalog.
func (known storedExpressions) sql() string {
	return `WITH ` + builtinSQL + `,
stored AS NOT MATERIALIZED (SELECT (oid::int4 >> 8) & 255 AS bucket, * FROM (
	SELECT oid, xmin, adbin, adrelid, false FROM pg_attrdef
	UNION ALL SELECT oid, xmin, conbin, conrelid, false FROM pg_constraint
	UNION ALL SELECT oid, xmin, typdefaultbin, 0::oid, false FROM pg_type
	UNION ALL SELECT oid, xmin, polqual, polrelid, false FROM pg_policy
	UNION ALL SELECT oid, xmin, polwithcheck, polrelid, false FROM pg_policy
	UNION ALL SELECT oid, xmin, tgqual, tgrelid, true FROM pg_trigger) e (oid, version, tree, relation, in_trigger) WHERE tree IS NOT NULL),
buckets AS (SELECT bucket, bucket || ':' || sum(hashtext(version::text) # oid::int4) AS key FROM stored GROUP BY bucket),
changed AS (SELECT * FROM buckets WHERE key <> ALL (string_to_array(` + constant(strings.Join(slices.Collect(maps.Keys(known)), " ")) + `, ' ')))
SELECT key, '' FROM buckets
UNION SELECT key, ` + hexOf("CASE WHEN in_trigger THEN pg_get_triggerdef(oid) ELSE pg_get_expr(tree, relation) END") + `
	FROM stored JOIN changed USING (bucket), builtin WHERE EXISTS (TABLE changed) AND CASE WHEN stored.bucket = changed.bucket THEN tree::text ~ call END`
}

// updated returns the expressions after the rows of sql.
func (known storedExpressions) updated(rows [][]string) storedExpressions {
	next := storedExpressions{}
	for _, row := range rows {
		key, body := row[0], unhex(row[1])
		switch old, unchanged := known[key]; {
		case unchanged:
			next[key] = old
		case body != "":
			next[key] = append(next[key], definition{body: body})
		case next[key] == nil:
			next[key] = []definition{}
		}
	}
	return next
}
