package dbrestore

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/unprivileged"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// database is what a dump of a database leaves out.
type database struct {
	OID     uint32
	Owner   string
	Options string // of CREATE DATABASE
	Limit   int    // of connections
	// Properties give the staged database the same owner, grants, settings and comment.
	Properties []string
}

// databaseSQL takes a list of names from the session, because a literal would make it one name.
const databaseSQL = `SELECT oid, pg_get_userbyid(datdba)::text,
	concat_ws(' ', format('OWNER %I ENCODING %L LC_COLLATE %L LC_CTYPE %L', pg_get_userbyid(datdba), pg_encoding_to_char(encoding), datcollate, datctype),
		CASE j ->> 'datlocprovider' WHEN 'c' THEN 'LOCALE_PROVIDER libc' WHEN 'b' THEN format('LOCALE_PROVIDER builtin BUILTIN_LOCALE %L', j ->> 'datlocale')
			WHEN 'i' THEN format('LOCALE_PROVIDER icu ICU_LOCALE %L', coalesce(j ->> 'datlocale', j ->> 'daticulocale')) END,
		'ICU_RULES ' || quote_literal(j ->> 'daticurules'), (SELECT 'TABLESPACE ' || quote_ident(spcname) FROM pg_tablespace WHERE oid = dattablespace)),
	datconnlimit,
	ARRAY[format('ALTER DATABASE ` + staged + ` OWNER TO %I', pg_get_userbyid(datdba)), format('COMMENT ON DATABASE ` + staged + ` IS %L', shobj_description(oid, 'pg_database'))]
	|| ARRAY(SELECT format('GRANT %s ON DATABASE ` + staged + ` TO %s%s', privilege_type, CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
			CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END)
		FROM aclexplode(coalesce(datacl, acldefault('d', datdba))) WHERE grantee IS DISTINCT FROM to_regrole('` + unprivileged.Role + `'))
	|| ARRAY(SELECT CASE WHEN name = 'search_path' OR name ~ '_(tablespaces|preload_libraries)$'
			THEN format('SELECT pg_catalog.set_config(%1$L, %2$L, true); %3$s SET %1$s FROM CURRENT; RESET %1$s', name, value, target)
			ELSE format('%s SET %I TO %L', target, name, value) END
		FROM pg_db_role_setting, unnest(setconfig) c, split_part(c, '=', 1) name, substr(c, length(name) + 2) value,
			concat('ALTER ', 'ROLE ' || nullif(setrole, 0)::regrole || ' IN ', 'DATABASE ` + staged + `') target WHERE setdatabase = d.oid)
	FROM pg_database d, to_jsonb(d) j WHERE datname::text = $1 AND datconnlimit <> -2`

// readDatabase returns the zero value if there is none of that name.
func readDatabase(ctx context.Context, c *pgx.Conn, name string) (database, error) {
	rows, _ := c.Query(ctx, databaseSQL, name) // CollectOneRow returns the error
	d, err := pgx.CollectOneRow(rows, pgx.RowToStructByPos[database])
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return d, fmt.Errorf("describe the database %s: %w", name, err)
	}
	return d, nil
}

type sequence struct {
	OID  uint32
	Name string
	Last *int64 // nil until it has given out a number

	File       uint32 // 0 if it cycles
	Descending bool
}

func readSequences(ctx context.Context, c *pgx.Conn) ([]sequence, error) {
	rows, _ := c.Query(ctx, `SELECT c.oid, c.oid::regclass::text, last_value, CASE WHEN cycle THEN 0 ELSE relfilenode END, increment_by < 0 FROM pg_sequences s
		JOIN pg_namespace n ON nspname = schemaname JOIN pg_class c ON (relnamespace, relname) = (n.oid, sequencename) WHERE relpersistence <> 't'`) // CollectRows returns the error
	all, err := pgx.CollectRows(rows, pgx.RowToStructByPos[sequence])
	if err != nil {
		return nil, fmt.Errorf("read the sequences: %w", err)
	}
	return all, nil
}

// asLogged returns those of the copy's sequences that got further than the present ones know, at that value.
func asLogged(then, present []sequence, logs xlog.SequenceLogs, database uint32) (further []sequence) {
	hasFile := map[uint32]bool{}
	for _, s := range present {
		hasFile[s.File] = true
	}
	for _, s := range then {
		l, found := logs[xlog.SequenceFile{Database: database, File: s.File}]
		if value, isForgotten := l.Forgotten(s.Descending, hasFile[s.File]); found && isForgotten {
			s.Last = &value
			further = append(further, s)
		}
	}
	return further
}

// forwardSQL moves each restored sequence to its present value, unless it is past that or its range
// ends earlier. sameDatabase says that OIDs can be compared, which follows a sequence that was renamed.
func forwardSQL(then, present []sequence, sameDatabase bool) string {
	byOID, byName := map[uint32]*int64{}, map[string]*int64{}
	for _, s := range present {
		byOID[s.OID], byName[s.Name] = s.Last, s.Last
	}
	var statements []string
	for _, s := range then {
		last := byName[s.Name]
		if own := byOID[s.OID]; own != nil && sameDatabase {
			last = own
		}
		if last != nil {
			statements = append(statements, fmt.Sprintf(`SELECT setval(seqrelid, least(greatest(%d, seqmin), seqmax)) FROM %s, pg_sequence
				WHERE seqrelid = %s::regclass AND sign(%[1]d::numeric - last_value) <> -sign(seqincrement)`, *last, s.Name, literal(s.Name)))
		}
	}
	return strings.Join(statements, ";\n")
}
