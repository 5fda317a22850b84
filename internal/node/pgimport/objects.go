//go:build linux

package pgimport

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
)

// This file copies what logical replication leaves out, apart from tables and roles.

// syncSequences must run after writes have stopped to be final.
func syncSequences(ctx context.Context, p pair) error {
	names, err := column[string](ctx, p.source, "SELECT "+relationNameSQL+" FROM "+userRelationsSQL+" WHERE relkind = 'S' AND "+hasUserDataSQL)
	if err != nil {
		return err
	}
	for batch := range slices.Chunk(names, 500) {
		results, err := p.source.PgConn().Exec(ctx, "SELECT last_value, is_called FROM "+strings.Join(batch, "; SELECT last_value, is_called FROM ")).ReadAll()
		if err != nil {
			return fmt.Errorf("read the sequences: %w", err)
		}
		var calls []string
		for i, r := range results {
			calls = append(calls, fmt.Sprintf("setval(%s, %s, %s)", literal(batch[i]), literal(string(r.Rows[0][0])), literal(string(r.Rows[0][1]))))
		}
		// The commit that opens the target waits for the standbys.
		if err := execAll(ctx, p.target, "SET LOCAL synchronous_commit = off; SELECT "+strings.Join(calls, ", ")); err != nil {
			return fmt.Errorf("set the sequences: %w", err)
		}
	}
	return nil
}

const largeObjectChunk = 4 << 20

// largeObjectsSQL reads every large object. Only a superuser could see which have changed.
var largeObjectsSQL = fmt.Sprintf(`SELECT m.oid::int8, (WITH RECURSIVE chunk (n, size, hash) AS (SELECT 0::int8, %[1]d, 0::int8
		UNION ALL SELECT n + 1, length(data), ('x' || left(md5(hash || md5(data)), 16))::bit(64)::int8
		FROM chunk, lo_get(m.oid, n * %[1]d, %[1]d) data WHERE size = %[1]d) SELECT hash FROM chunk ORDER BY n DESC LIMIT 1),
	concat_ws('; ', format('ALTER LARGE OBJECT %%s OWNER TO %%I', m.oid, pg_get_userbyid(lomowner)),
		CASE WHEN lomacl <> acldefault('L', lomowner) THEN array_to_string(%[2]s, '; ') END,
		'COMMENT ON LARGE OBJECT ' || m.oid || ' IS ' || quote_literal(description))
FROM pg_largeobject_metadata m LEFT JOIN pg_description ON objoid = m.oid AND classoid = 'pg_largeobject'::regclass ORDER BY m.oid`,
	largeObjectChunk, grantsSQL("'LARGE OBJECT ' || m.oid", "lomowner", "lomacl"))

type largeObject struct {
	oid, hash  int64
	attributes string // statements
}

// diffLargeObjects merges both sorted lists, so that only the differences take memory.
func diffLargeObjects(ctx context.Context, p pair) (write []largeObject, remove []int64, err error) {
	started := make(chan pgx.Rows)
	go func() {
		rows, _ := p.target.Query(ctx, largeObjectsSQL) // Err returns the error
		started <- rows
	}()
	source, _ := p.source.Query(ctx, largeObjectsSQL)
	target := <-started
	defer source.Close()
	defer target.Close()
	const end = 1 << 32 // above every OID
	next := func(rows pgx.Rows) (o largeObject) {
		if !rows.Next() || rows.Scan(&o.oid, &o.hash, &o.attributes) != nil {
			o.oid = end
		}
		return o
	}
	for want, got := next(source), next(target); want.oid != end || got.oid != end; {
		switch {
		case want.oid < got.oid:
			write, want = append(write, want), next(source)
		case want.oid > got.oid:
			remove, got = append(remove, got.oid), next(target)
		default:
			if want != got {
				write, remove = append(write, want), append(remove, got.oid)
			}
			want, got = next(source), next(target)
		}
	}
	return write, remove, errors.Join(source.Err(), target.Err())
}

func syncLargeObjects(ctx context.Context, p pair) error {
	err := pgx.BeginTxFunc(ctx, p.source, repeatableRead, func(pgx.Tx) error {
		write, remove, err := diffLargeObjects(ctx, p)
		if err != nil {
			return err
		}
		for batch := range slices.Chunk(remove, 500) { // each takes a lock
			if _, err := p.target.Exec(ctx, "SELECT lo_unlink(o::oid) FROM unnest($1::int8[]) o", batch); err != nil {
				return err
			}
		}
		for batch := range slices.Chunk(write, 500) {
			if err := quietly(ctx, p.target, "", func() (err error) {
				for i := 0; i < len(batch) && err == nil; i++ {
					err = batch[i].copy(ctx, p)
				}
				return err
			}); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("copy the large objects: %w", err)
	}
	return nil
}

func (o largeObject) copy(ctx context.Context, p pair) error {
	if err := execAll(ctx, p.target, fmt.Sprintf("SELECT lo_create('%d'); %s", o.oid, o.attributes)); err != nil {
		return err
	}
	for offset := int64(0); ; offset += largeObjectChunk {
		data, err := value[[]byte](ctx, p.source, fmt.Sprintf("SELECT lo_get('%d', %d, %d)", o.oid, offset, largeObjectChunk))
		if err == nil && len(data) > 0 {
			_, err = p.target.Exec(ctx, fmt.Sprintf("SELECT lo_put('%d', %d, $1)", o.oid, offset), data)
		}
		if err != nil || len(data) < largeObjectChunk {
			return err
		}
	}
}

// refreshMatviews recomputes the materialized views, because their rows cannot be written. Each
// query sees the user and the settings of a session of the view's owner. Without remote, it skips those that
// read another server, whose user mappings may lack their passwords so far.
func refreshMatviews(ctx context.Context, p pair, remote bool) (skipped []string, err error) {
	views, err := records[matview](ctx, p.source, matviewsSQL)
	if err != nil {
		return nil, err
	}
	settings := map[string]string{}
	for _, v := range views {
		if v.Remote && !remote {
			skipped = append(skipped, v.Name)
			continue
		}
		if settings[v.Owner] == "" {
			if settings[v.Owner], err = actAsSQL(ctx, p.source, v.Owner); err != nil {
				return nil, err
			}
		}
		sql := "REFRESH MATERIALIZED VIEW " + v.Name
		if !v.Populated {
			sql += " WITH NO DATA"
		}
		if v.Visible { // REFRESH itself changes only current_user
			sql = "SET LOCAL SESSION AUTHORIZATION " + ident(v.Owner) + "; " + sql + "; SET LOCAL SESSION AUTHORIZATION DEFAULT"
		}
		if err := quietly(ctx, p.target, "", func() error {
			return execAll(ctx, p.target, "SET LOCAL row_security = on; SET LOCAL synchronous_commit = off; "+settings[v.Owner], sql)
		}); err != nil {
			return skipped, fmt.Errorf("refresh materialized view %s: %w", pretty(v.Name), err)
		}
	}
	return skipped, nil
}
