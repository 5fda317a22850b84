// Package shrink returns a table's free space to the file system without a second copy of the table.
// It moves rows to the front with updates that change no value, and lets VACUUM cut off the end.
// Each step is an ordinary transaction, so it may be interrupted anywhere.
package shrink

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

type shrinker struct {
	conn     *pgx.Conn
	dataDir  string
	progress func(text string)
}

// Result has sizes in bytes. The first two are without the indexes.
type Result struct {
	Table   string `json:"table"`
	Before  int64  `json:"bytes_before"`
	After   int64  `json:"bytes_after"`
	Indexes int64  `json:"index_bytes"`
}

// ErrUnsuitable means that nothing was changed.
var ErrUnsuitable = errors.New("cannot shrink")

type table struct {
	OID           uint32
	Name          string
	Toast         string   // "" without one
	Column        string   // that an update may set; "" without one
	Toastable     []string // such columns that may be stored in Toast
	HasSideEffect bool     // a trigger or rule would fire
}

const tablesSQL = `WITH settable AS NOT MATERIALIZED (SELECT attrelid, attnum, attstorage, format('%I', attname) AS name FROM pg_attribute
	WHERE attnum > 0 AND NOT attisdropped AND attgenerated = '' AND attidentity <> 'a')
SELECT c.oid, c.oid::regclass::text, coalesce(nullif(reltoastrelid, 0)::regclass::text, ''),
	coalesce((SELECT name FROM settable WHERE attrelid = c.oid ORDER BY attnum LIMIT 1), ''),
	ARRAY(SELECT name FROM settable WHERE attrelid = c.oid AND attstorage <> 'p'),
	EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgenabled IN ('A', 'R') AND tgtype & 16 <> 0 AND NOT tgisinternal)
		OR EXISTS (SELECT FROM pg_rewrite WHERE ev_class = c.oid AND ev_enabled IN ('A', 'R'))
FROM pg_class c WHERE relkind = 'r' AND (c.oid = $1 OR c.oid IN (SELECT relid FROM pg_partition_tree($1))) ORDER BY pg_table_size(c.oid)`

// Table shrinks a table, or each partition of one, on the primary with that socket. The name is
// SQL, and is looked up in the schema public.
func Table(ctx context.Context, socket, database, name string, progress func(text string)) ([]Result, error) {
	settings := pgsession.Maintenance(0).With("application_name", "holdfast disk shrink", "search_path", "pg_catalog",
		"session_replication_role", "replica", pgconf.RefuseSetting, "off", "enable_seqscan", "off", "jit", "off",
		"vacuum_cost_delay", "2ms") // lets checkpoints keep up with its WAL
	cfg, err := pgsession.Local(socket, pgname.RoleAgent, database, settings)
	if err != nil {
		return nil, err
	}
	s := &shrinker{progress: progress}
	if s.conn, err = pgsession.Open(ctx, cfg); err != nil {
		return nil, fmt.Errorf("connect to the database %s: %w", database, session.ConnectCause(err))
	}
	defer session.Close(s.conn)
	if err := s.conn.QueryRow(ctx, "SHOW data_directory").Scan(&s.dataDir); err != nil {
		return nil, err
	}
	return s.run(ctx, name)
}

// spacePatience is how long checkpoints and the archive get to remove WAL.
const spacePatience = 2 * time.Minute

// awaitSpace returns when the WAL's disk can take another step, before the agent would end the session.
func (s *shrinker) awaitSpace(ctx context.Context) error {
	for began := time.Now(); ctx.Err() == nil; wait.Sleep(ctx, 100*time.Millisecond) {
		free, size, err := diskspace.Stat(filepath.Join(s.dataDir, "pg_wal"))
		if err != nil || free > (diskspace.Disk{Size: size}).Reserve()*2/3 {
			return err
		}
		if time.Since(began) > spacePatience {
			return fmt.Errorf("only %s are free for its WAL: free some as `holdfast status` says, and run the command again", units.Bytes(free))
		}
	}
	return context.Cause(ctx)
}

func (s *shrinker) run(ctx context.Context, name string) (results []Result, err error) {
	var oid *uint32
	if err := s.conn.QueryRow(ctx, "SELECT to_regclass($1)::oid FROM set_config('search_path', 'public', true)", name).Scan(&oid); err != nil {
		return nil, fmt.Errorf("%w %s: %w", ErrUnsuitable, name, err)
	}
	var tables []table
	if oid != nil {
		rows, _ := s.conn.Query(ctx, tablesSQL, *oid)
		if tables, err = pgx.CollectRows(rows, pgx.RowToStructByPos[table]); err != nil {
			return nil, fmt.Errorf("describe %s: %w", name, err)
		}
	}
	if len(tables) == 0 {
		return nil, fmt.Errorf("%w %s: there is no such table. Name it as SCHEMA.TABLE, with double quotes around capitals", ErrUnsuitable, name)
	}
	for _, t := range tables {
		if t.HasSideEffect || t.Column == "" {
			return nil, fmt.Errorf("%w %s: it has no column to update, or a trigger or rule with ENABLE ALWAYS or REPLICA. Disable that, or use VACUUM FULL", ErrUnsuitable, t.Name)
		}
	}
	for _, t := range tables {
		r, err := s.shrink(ctx, t)
		if err != nil {
			return results, fmt.Errorf("shrink %s: %w", t.Name, err)
		}
		results = append(results, r)
	}
	return results, nil
}

func (s *shrinker) shrink(ctx context.Context, t table) (r Result, err error) {
	const sizesSQL = "SELECT pg_table_size($1::oid), pg_indexes_size($1::oid)"
	r.Table = t.Name
	if err := s.conn.QueryRow(ctx, sizesSQL, t.OID).Scan(&r.Before, nil); err != nil {
		return r, err
	}
	s.progress("vacuuming " + t.Name)
	if err := s.vacuum(ctx, t.Name); err != nil {
		return r, err
	}
	if err := s.packToast(ctx, t); err != nil {
		return r, err
	}
	if err := s.packRows(ctx, t); err != nil {
		return r, err
	}
	err = s.conn.QueryRow(ctx, sizesSQL, t.OID).Scan(&r.After, &r.Indexes)
	return r, err
}

// snapshotPatience is how long vacuum waits for older transactions.
const snapshotPatience = time.Minute

// olderSQL names something that may still see the rows that transactions before $1 have removed.
const olderSQL = `SELECT coalesce((SELECT what FROM (
		SELECT format('the transaction of process %s', pid), greatest(age(backend_xmin), age(backend_xid)) FROM pg_stat_activity
			WHERE pid <> pg_backend_pid() AND (datname = current_database() OR backend_type = 'walsender') AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
		UNION ALL SELECT format('the replication slot %s, or a query on its standby', slot_name), age(xmin) FROM pg_replication_slots
		UNION ALL SELECT format('the prepared transaction %L', gid), age(transaction) FROM pg_prepared_xacts WHERE database = current_database()
	) holder (what, age) WHERE age > age($1::text::xid) LIMIT 1), '')`

// vacuum first waits until nobody can see the removed rows. Otherwise their space would stay in use.
func (s *shrinker) vacuum(ctx context.Context, relation string) error {
	var now, older string
	if err := s.conn.QueryRow(ctx, "SELECT (txid_snapshot_xmax(txid_current_snapshot()) % 4294967296)::text").Scan(&now); err != nil {
		return err
	}
	for began := time.Now(); ; wait.Sleep(ctx, 100*time.Millisecond) {
		if err := s.conn.QueryRow(ctx, olderSQL, now).Scan(&older); err != nil {
			return fmt.Errorf("look for older transactions: %w", err)
		}
		if older == "" {
			break
		}
		if time.Since(began) > snapshotPatience {
			return fmt.Errorf("%s may still read the old rows: end it, and run the command again", older)
		}
	}
	if err := s.awaitSpace(ctx); err != nil {
		return err
	}
	if _, err := s.conn.Exec(ctx, "VACUUM (INDEX_CLEANUP ON, TRUNCATE ON) "+relation); err != nil {
		return fmt.Errorf("vacuum: %w", err)
	}
	return nil
}

func (s *shrinker) pages(ctx context.Context, t table) (n uint32, err error) {
	err = s.conn.QueryRow(ctx, "SELECT pg_relation_size($1::oid) / current_setting('block_size')::int", t.OID).Scan(&n)
	return n, err
}
