//go:build linux

package pgimport

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/collation"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/nameclash"
)

const (
	// wholeBytes is the largest database that a rehearsal copies in full.
	wholeBytes = 100 << 20
	// scratchBytes is the room for the scratch server, with its WAL.
	scratchBytes = 300 << 20
	// orphanTime is how long it searches a larger one for rows that violate foreign keys.
	orphanTime = 15 * time.Second
)

// rehearseOnScratch runs the first copy into a scratch server that has this member's programs, settings and
// roles. It adds what it finds to the report. An error means that the answer is unknown.
func rehearseOnScratch(ctx context.Context, h *member, t *transfer, r *Report) (err error) {
	t.setStep("starting a scratch server")
	if t.in, err = h.programs(ctx); err != nil {
		return err
	}
	defer os.RemoveAll(t.dir) //nolint:errcheck // the next check or agent tries again
	scratch, err := startScratch(ctx, h, t)
	if err != nil {
		return fmt.Errorf("start a scratch server in %s: %w", t.dir, err)
	}
	defer scratch.Kill()
	defer func() { t.pair.close() }()
	if t.pair.source, err = t.source.connect(ctx); err != nil {
		return err
	}
	err = rehearseCopy(ctx, t, r)
	switch {
	case err == nil || ctx.Err() != nil:
		return err
	case isPermanent(err):
		r.Obstacles = append(r.Obstacles, t.explain(ctx, err))
		return nil
	}
	return fmt.Errorf("rehearse the copy: %w", err)
}

func rehearseCopy(ctx context.Context, t *transfer, r *Report) (err error) {
	if err := createDatabase(ctx, t.pair.source, t.target, t.Database); err != nil {
		return err
	}
	if t.pair.target, err = t.target.connect(ctx, t.Database, nil); err != nil {
		return err
	}
	t.prepare = func(ctx context.Context) error {
		c, _, err := readCarriedRoles(ctx, t.pair.source)
		if err != nil {
			return err
		}
		if err := createRoles(ctx, t.pair.target, c.roles); err != nil {
			return err
		}
		if err := syncDatabaseRights(ctx, t.pair, t.Database); err != nil {
			return err
		}
		plan, err := planSettings(ctx, t.pair, t.target, t.Database)
		if err != nil {
			return err
		}
		r.note("These settings of the source's server differ from this cluster's, so they become settings of the database", withoutSecrets(plan.pinned))
		r.note("These settings of this cluster's roles get the source's values in the imported database", plan.overridden)
		r.note("These settings of this cluster's roles are not set on the source, and apply in the imported database too", plan.inherited)
		return plan.apply(ctx, t.pair.target)
	}
	if err := t.readSourceSchema(ctx); err != nil {
		return err
	}
	o, err := t.run(ctx, snapshot{})
	if err != nil {
		return err
	}
	r.Notes = append(r.Notes, o.notes...)
	if missing := o.baseline.missing(); len(missing) > 0 && !t.sample { // a sample has no foreign keys
		r.Notes = append(r.Notes, missingNote(missing))
	}
	if !t.Offline { // CREATE SUBSCRIPTION locks every table at once
		if _, _, err := holdSnapshot(ctx, t.pair.target, snapshot{}); err != nil {
			return fmt.Errorf("in this cluster: %w", err)
		}
		if err := execAll(ctx, t.pair.target, "ROLLBACK"); err != nil {
			return err
		}
	}
	if err := tryComparison(ctx, t.pair); err != nil {
		return err
	}
	if err := describeCollations(ctx, r, t.pair); err != nil {
		return err
	}
	if err := describeNameClashes(ctx, r, t.pair, t.target.major); err != nil {
		return err
	}
	t.setStep("trying the logins")
	obstacles, err := tryLogins(ctx, t.pair, t.target, t.Database)
	if r.Obstacles = append(r.Obstacles, obstacles...); err != nil {
		return err
	}
	statements, err := openStatements(ctx, t.pair, t.Database, fence{})
	if err == nil {
		err = execAll(ctx, t.pair.target, statements...)
	}
	if err != nil || !t.sample {
		return err
	}
	r.Notes = append(r.Notes, "The database is large, so the rehearsal copied only the first rows of each table.")
	t.setStep("checking foreign keys")
	return findOrphans(ctx, r, t.pair.source)
}

// describeNameClashes notes the names that the cluster's version takes for itself.
func describeNameClashes(ctx context.Context, r *Report, p pair, major int) error {
	builtins, err := nameclash.Read(ctx, p.source)
	if err != nil {
		return err
	}
	clashes, err := nameclash.Find(ctx, p.target, builtins)
	for _, text := range clashes.Notes(major) {
		r.Notes = append(r.Notes, pretty(text)+".")
	}
	return err
}

// createRoles leaves the passwords out of the scratch server.
func createRoles(ctx context.Context, scratch *pgx.Conn, roles []role) error {
	roles = slices.Clone(roles)
	for i := range roles {
		roles[i].Password = ""
	}
	statements, _, err := roleStatements(ctx, scratch, roles, nil)
	if err != nil {
		return err
	}
	return rejection("copy the roles", execAll(ctx, scratch, strings.Join(statements, ";\n")))
}

// clusterSettingsSQL prints the settings that can decide whether a restore or a login succeeds.
const clusterSettingsSQL = `SELECT DISTINCT ON (lower(f.name)) f.name || ' = ''' || replace(replace(replace(
		CASE WHEN context = 'postmaster' THEN reset_val ELSE f.setting END, '\', '\\'), '''', ''''''), E'\n', '\n') || ''''
	FROM pg_file_settings f LEFT JOIN pg_settings s ON lower(s.name) = lower(f.name)
	WHERE (applied OR context = 'postmaster') AND (f.name LIKE '%.%' OR context IN ('user', 'superuser') AND s.name !~ '^log_|tablespace|^wal_|^backup'
		OR s.name IN ('shared_preload_libraries', 'max_connections', 'max_locks_per_transaction', 'max_prepared_transactions'))
	ORDER BY lower(f.name), seqno DESC`

// startScratch sets t.target.
func startScratch(ctx context.Context, h *member, t *transfer) (_ *localpg.Server, err error) {
	admin, err := h.connect(ctx, "postgres", nil)
	if err != nil {
		return nil, err
	}
	defer closeConn(admin)
	settings, err1 := column[string](ctx, admin, clusterSettingsSQL)
	roles, _, err2 := readRoles(ctx, admin)
	if err := cmp.Or(err1, err2); err != nil {
		return nil, err
	}
	if err := makeScratchDir(t.in, t.dir); err != nil {
		return nil, err
	}
	if _, err := localpg.Output(t.in.Command(ctx, t.dir, "initdb", "--no-sync", "--username", superuser, "--encoding=UTF8", "--locale=C", "--auth=trust", "data")); err != nil {
		return nil, err
	}
	dir, err := os.OpenRoot(t.dir)
	if err != nil {
		return nil, err
	}
	defer dir.Close() //nolint:errcheck // a directory
	const conf = "data/postgresql.conf"
	if err := dir.WriteFile(conf, []byte(strings.Join(settings, "\n")+"\n"), 0o600); err != nil { // the file keeps its owner
		return nil, err
	}
	scratch, err := t.in.Start(ctx, filepath.Join(t.dir, "data"), "fsync=off", "full_page_writes=off", "wal_level=minimal", "max_wal_senders=0",
		"max_wal_size=128MB", "shared_buffers=32MB", "maintenance_work_mem=64MB", "dynamic_shared_memory_type=mmap")
	if err != nil {
		return nil, err
	}
	t.target = server{scratch.SocketDir, 5432, h.local().major}
	var c *pgx.Conn
	if err = scratch.AwaitReady(); err == nil {
		c, err = t.target.connect(ctx, "postgres", nil)
	}
	if err == nil {
		err = createRoles(ctx, c, withOwnRoles(roles))
		closeConn(c)
	}
	if err != nil {
		scratch.Kill()
		return nil, err
	}
	return scratch, nil
}

// withOwnRoles adds the roles that readRoles leaves out. The source has them too if it is a holdfast cluster.
func withOwnRoles(roles []role) []role {
	for _, name := range []string{"holdfast_replication", "holdfast_rewind", "holdfast_rescue"} {
		roles = append(roles, role{Name: name, Comment: "NULL"})
	}
	return roles
}

// foreignKeysSQL returns a query for each foreign key that finds a violating row, the cheapest first.
const foreignKeysSQL = `SELECT format('%I on %s', conname, conrelid::regclass) AS name, nspname AS schema, ` + excludedSQL + ` AS excluded,
	format('SELECT ROW(%s)::text FROM %s %s f WHERE %s AND NOT EXISTS (SELECT FROM %s %s p WHERE %s) LIMIT 1', k.columns,
		CASE WHEN child.relkind = 'r' THEN 'ONLY' END, conrelid::regclass, k.filled, CASE WHEN parent.relkind = 'r' THEN 'ONLY' END, confrelid::regclass, k.equal) AS query
FROM pg_constraint JOIN pg_class child ON child.oid = conrelid JOIN pg_class parent ON parent.oid = confrelid JOIN pg_namespace ON pg_namespace.oid = parent.relnamespace,
LATERAL (SELECT string_agg(format('f.%I', f.attname), ', ') AS columns, string_agg(format('f.%I IS NOT NULL', f.attname), ' AND ') AS filled,
		string_agg(format('p.%I OPERATOR(%s.%s) f.%I%s', p.attname, oprnamespace::regnamespace, oprname, f.attname,
			CASE WHEN p.attcollation <> f.attcollation THEN ' COLLATE ' || nullif(p.attcollation, 0)::regcollation END), ' AND ') AS equal
	FROM unnest(conkey, confkey, conpfeqop) u (child, parent, operator) JOIN pg_operator o ON o.oid = u.operator
	JOIN pg_attribute f ON (f.attrelid, f.attnum) = (conrelid, u.child) JOIN pg_attribute p ON (p.attrelid, p.attnum) = (confrelid, u.parent)) k
WHERE contype = 'f' AND conparentid = 0 AND conrelid IN (SELECT c.oid FROM ` + userRelationsSQL + `) AND (` + excludedSQL + `
	OR convalidated AND to_json(pg_constraint) ->> 'conperiod' IS DISTINCT FROM 'true')
ORDER BY child.relpages::int8 + parent.relpages`

// findOrphans searches the source for rows that were written while triggers were off.
func findOrphans(ctx context.Context, r *Report, source *pgx.Conn) error {
	keys, err := records[struct {
		Name, Schema, Query string
		Excluded            bool
	}](ctx, source, foreignKeysSQL)
	if err != nil {
		return err
	}
	var unchecked []string
	deadline := time.Now().Add(orphanTime)
	for _, key := range keys {
		left := time.Until(deadline).Milliseconds()
		if key.Excluded {
			r.refuse("foreign key "+pretty(key.Name)+" refers to an excluded schema", fixExcluded(key.Schema))
			continue
		} else if left <= 0 {
			unchecked = append(unchecked, key.Name)
			continue
		}
		results, err := source.PgConn().Exec(ctx, fmt.Sprintf("SET LOCAL statement_timeout = %d; %s", left, key.Query)).ReadAll()
		switch {
		case err != nil && source.IsClosed():
			return err
		case err != nil:
			unchecked = append(unchecked, key.Name)
		case len(results[1].Rows) > 0:
			r.refuse("rows violate foreign key "+pretty(key.Name)+", such as one with the key "+shorten(string(results[1].Rows[0][0])), fixRows)
		}
	}
	if len(unchecked) > 0 {
		r.Notes = append(r.Notes, "There was no time to check the rows of these foreign keys, and a violation would end the import: "+shortList(unchecked)+".")
	}
	return nil
}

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
