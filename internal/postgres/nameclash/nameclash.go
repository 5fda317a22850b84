// Package nameclash finds users' names that a later PostgreSQL version takes for itself. Stored
// views and defaults keep their meaning, but the text of queries and function bodies does not:
// pg_catalog is searched first, and a keyword wins over a name.
//
// Any role may run its queries. They need a session with search_path = pg_catalog.
package nameclash

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// Builtins identifies a server's built-in objects and keywords.
type Builtins []string

// namesSQL lists what is found through search_path, and the keywords. A call may have from fewest
// to most arguments. The OIDs of built-in types are the same in every version.
const namesSQL = `WITH objects (kind, class, id, schema, name, arguments, fewest, most) AS (
	SELECT 'function', tableoid, oid, pronamespace, proname, proargtypes::text, pronargs - pronargdefaults, CASE provariadic WHEN 0 THEN pronargs ELSE 100 END FROM pg_proc
	UNION ALL SELECT 'operator', tableoid, oid, oprnamespace, oprname, oprleft || ' ' || oprright, NULL, NULL FROM pg_operator
	UNION ALL SELECT 'relation', tableoid, oid, relnamespace, relname, '', NULL, NULL FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
	UNION ALL SELECT 'type', tableoid, oid, typnamespace, typname, '', NULL, NULL FROM pg_type
		WHERE (typelem = 0 OR typlen > 0) AND (typrelid = 0 OR typrelid IN (SELECT oid FROM pg_class WHERE relkind = 'c'))
	UNION ALL SELECT 'collation', tableoid, oid, collnamespace, collname, '', NULL, NULL FROM pg_collation
	UNION ALL SELECT 'configuration', tableoid, oid, cfgnamespace, cfgname, '', NULL, NULL FROM pg_ts_config
	UNION ALL SELECT 'dictionary', tableoid, oid, dictnamespace, dictname, '', NULL, NULL FROM pg_ts_dict
), builtins AS (
	SELECT *, concat_ws(' ', kind, name, arguments) AS key FROM (
		SELECT kind, name, arguments, fewest, most FROM objects WHERE schema = 11 AND id < 16384
		UNION ALL SELECT 'no column name', word::name, '', NULL, NULL FROM pg_get_keywords() WHERE catcode IN ('R', 'T')
		UNION ALL SELECT 'no function name', word::name, '', NULL, NULL FROM pg_get_keywords() WHERE catcode IN ('R', 'C')) b
)`

// Read returns the built-in names of the older server.
func Read(ctx context.Context, older *pgx.Conn) (b Builtins, err error) {
	if err := older.QueryRow(ctx, namesSQL+" SELECT ARRAY(SELECT key FROM builtins)").Scan((*[]string)(&b)); err != nil {
		return nil, fmt.Errorf("list the built-in names: %w", err)
	}
	return b, nil
}

// findSQL does not count the mere overloads of an extension's functions, which take its own types.
const findSQL = namesSQL + `, added AS MATERIALIZED (
	SELECT * FROM builtins WHERE key IN (SELECT key FROM builtins EXCEPT SELECT unnest($1::text[]))
), schemas AS (SELECT oid, nspname FROM pg_namespace WHERE nspname !~ '^pg_' AND nspname <> 'information_schema'
), own AS (SELECT * FROM objects WHERE schema IN (SELECT oid FROM schemas) AND name IN (SELECT name FROM added)
), clashes (how, class, id, part) AS (
	SELECT CASE WHEN o.arguments = a.arguments THEN 'hidden' ELSE 'overloaded' END, class, id, 0 FROM own o JOIN added a USING (kind, name)
		WHERE o.arguments = a.arguments OR o.fewest <= a.most AND a.fewest <= o.most
			AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (class, id, 'e'))
	UNION ALL SELECT 'reserved', class, id, 0 FROM own o JOIN added a USING (name)
		WHERE o.kind <> 'operator' AND a.kind = CASE WHEN o.kind IN ('function', 'type') THEN 'no function name' ELSE 'no column name' END
	UNION ALL SELECT 'reserved', c.tableoid, c.oid, attnum FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
		WHERE attname IN (SELECT name FROM added WHERE kind = 'no column name') AND attinhcount = 0
			AND relkind IN ('r', 'p', 'v', 'm', 'f') AND relnamespace IN (SELECT oid FROM schemas)
	UNION ALL SELECT 'reserved', 'pg_namespace'::regclass, oid, 0 FROM schemas WHERE nspname IN (SELECT name FROM added WHERE kind = 'no column name')
	UNION ALL SELECT 'argument', tableoid, oid, 0 FROM pg_proc WHERE pronamespace IN (SELECT oid FROM schemas)
		AND proargnames && ARRAY(SELECT name::text FROM added WHERE kind = 'no column name')
), named AS (SELECT how, CASE WHEN how = 'argument' THEN 'an argument of ' ELSE '' END || regexp_replace(type, '.* column$', 'column')
	|| ' ' || regexp_replace(identity, '"?pg_catalog"?[.]', '', 'g') COLLATE "C" AS object FROM clashes, pg_identify_object(class, id, part))
SELECT ARRAY(SELECT DISTINCT object FROM named WHERE how = 'hidden' ORDER BY 1),
	ARRAY(SELECT object FROM named WHERE how = 'overloaded' EXCEPT SELECT object FROM named WHERE how = 'hidden' ORDER BY 1),
	ARRAY(SELECT DISTINCT object FROM named WHERE how IN ('reserved', 'argument') ORDER BY 1)`

// Clashes names users' objects, as in "column public.t.system_user".
type Clashes struct {
	Hidden     []string // a new built-in object has the same name and argument types
	Overloaded []string // a new built-in function has the same name, and takes as many arguments
	Reserved   []string // the name has become a keyword that is not allowed in its place
}

// Find examines a database of the newer server, into which the schema has been restored.
func Find(ctx context.Context, newer *pgx.Conn, older Builtins) (c Clashes, err error) {
	if err := newer.QueryRow(ctx, findSQL, []string(older)).Scan(&c.Hidden, &c.Overloaded, &c.Reserved); err != nil {
		return c, fmt.Errorf("compare the built-in names: %w", err)
	}
	return c, nil
}

// Notes returns a text for each kind of clash, without a final period. major is the newer version.
func (c Clashes) Notes(major int) (notes []string) {
	note := func(objects []string, format string) {
		if len(objects) > 0 {
			notes = append(notes, fmt.Sprintf(format, major, strings.Join(objects, ", ")))
		}
	}
	note(c.Hidden, "PostgreSQL %d has new built-in objects with the names of these: %s. "+
		"Queries and function bodies that name no schema get the built-in one, and their results may change: add the schema there, or rename yours")
	note(c.Overloaded, "PostgreSQL %d has new built-in functions with the names of these, and other argument types: %s. "+
		"A call that names no schema may get the built-in one, or become ambiguous: add the schema there, or rename yours")
	note(c.Reserved, "PostgreSQL %d has new keywords with the names of these: %s. "+
		"Queries and function bodies that do not quote the name fail or return something else: put it in double quotes there, or rename it")
	return notes
}
