package copyrows

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/settings"
)

// SyncSequences copies the values of the sequences. They are final only after writes have stopped.
func SyncSequences(ctx context.Context, p connect.Pair) error {
	names, err := pgsql.Column[string](ctx, p.Source, "SELECT "+catalog.RelationNameSQL+" FROM "+
		catalog.UserRelationsSQL+" WHERE relkind = 'S' AND "+catalog.HasUserDataSQL)
	if err != nil {
		return err
	}
	for batch := range slices.Chunk(names, 500) {
		results, err := p.Source.PgConn().Exec(ctx, "SELECT last_value, is_called FROM "+strings.Join(batch, "; SELECT last_value, is_called FROM ")).ReadAll()
		if err != nil {
			return fmt.Errorf("read the sequences: %w", err)
		}
		var calls []string
		for i, r := range results {
			calls = append(calls, fmt.Sprintf("setval(%s, %s, %s)", pgsql.Literal(batch[i]), pgsql.Literal(string(r.Rows[0][0])), pgsql.Literal(string(r.Rows[0][1]))))
		}
		// The commit that opens the target waits for the standbys.
		if err := pgsql.Exec(ctx, p.Target, "SET LOCAL synchronous_commit = off; SELECT "+strings.Join(calls, ", ")); err != nil {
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
	largeObjectChunk, catalog.GrantsSQL("'LARGE OBJECT ' || m.oid", "lomowner", "lomacl"))

type largeObject struct {
	oid, hash  int64
	attributes string // statements
}

// diffLargeObjects merges both sorted lists, so that only the differences take memory.
func diffLargeObjects(ctx context.Context, p connect.Pair) (write []largeObject, remove []int64, err error) {
	started := make(chan pgx.Rows)
	go func() {
		rows, _ := p.Target.Query(ctx, largeObjectsSQL) // Err returns the error
		started <- rows
	}()
	source, _ := p.Source.Query(ctx, largeObjectsSQL)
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

func SyncLargeObjects(ctx context.Context, p connect.Pair) error {
	err := pgx.BeginTxFunc(ctx, p.Source, pgsql.RepeatableRead, func(pgx.Tx) error {
		write, remove, err := diffLargeObjects(ctx, p)
		if err != nil {
			return err
		}
		for batch := range slices.Chunk(remove, 500) { // each takes a lock
			if _, err := p.Target.Exec(ctx, "SELECT lo_unlink(o::oid) FROM unnest($1::int8[]) o", batch); err != nil {
				return err
			}
		}
		for batch := range slices.Chunk(write, 500) {
			if err := pgsql.WithoutTriggers(ctx, p.Target, "", func() (err error) {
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

func (o largeObject) copy(ctx context.Context, p connect.Pair) error {
	if err := pgsql.Exec(ctx, p.Target, fmt.Sprintf("SELECT lo_create('%d'); %s", o.oid, o.attributes)); err != nil {
		return err
	}
	for offset := int64(0); ; offset += largeObjectChunk {
		data, err := pgsql.Value[[]byte](ctx, p.Source, fmt.Sprintf("SELECT lo_get('%d', %d, %d)", o.oid, offset, largeObjectChunk))
		if err == nil && len(data) > 0 {
			_, err = p.Target.Exec(ctx, fmt.Sprintf("SELECT lo_put('%d', %d, $1)", o.oid, offset), data)
		}
		if err != nil || len(data) < largeObjectChunk {
			return err
		}
	}
}

// RefreshMatviews recomputes the materialized views, because their rows cannot be written. Each
// query sees the user and the settings of a session of the view's owner. Without remote, it skips those that
// read another server, whose user mappings may lack their passwords so far.
func RefreshMatviews(ctx context.Context, p connect.Pair, remote bool) (skipped []string, err error) {
	views, err := pgsql.Records[catalog.Matview](ctx, p.Source, catalog.MatviewsSQL)
	if err != nil {
		return nil, err
	}
	actAs := map[string]string{}
	for _, v := range views {
		if v.Remote && !remote {
			skipped = append(skipped, v.Name)
			continue
		}
		if actAs[v.Owner] == "" {
			if actAs[v.Owner], err = settings.ActAsSQL(ctx, p.Source, v.Owner); err != nil {
				return nil, err
			}
		}
		sql := "REFRESH MATERIALIZED VIEW " + v.Name
		if !v.Populated {
			sql += " WITH NO DATA"
		}
		if v.Visible { // REFRESH itself changes only current_user
			sql = "SET LOCAL SESSION AUTHORIZATION " + pgsql.Ident(v.Owner) + "; " + sql + "; SET LOCAL SESSION AUTHORIZATION DEFAULT"
		}
		if err := pgsql.WithoutTriggers(ctx, p.Target, "", func() error {
			return pgsql.Exec(ctx, p.Target, "SET LOCAL row_security = on; SET LOCAL synchronous_commit = off; "+actAs[v.Owner], sql)
		}); err != nil {
			return skipped, fmt.Errorf("refresh materialized view %s: %w", pgsql.Pretty(v.Name), err)
		}
	}
	return skipped, nil
}
