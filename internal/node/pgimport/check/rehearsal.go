package check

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

	"github.com/holdfast-db/holdfast/internal/node/pgimport/compare"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/copyrows"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/copyschema"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/roles"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/settings"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/transfer"
	"github.com/holdfast-db/holdfast/internal/postgres/collation"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/nameclash"
)

const (
	// wholeBytes is the largest database that a rehearsal copies in full.
	wholeBytes = 100 << 20
	// scratchBytes is the disk space for the scratch server, with its WAL.
	scratchBytes = 300 << 20
	// orphanTime is how long a rehearsal searches a large database for rows that violate foreign keys.
	orphanTime = 15 * time.Second
)

// rehearseOnScratch runs the first copy into a scratch server that has this member's programs, settings and
// roles. It adds what it finds to the report. An error means that the answer is unknown.
func rehearseOnScratch(ctx context.Context, h *connect.Member, t *transfer.Transfer, r *report.Report) (err error) {
	t.SetStep("starting a scratch server")
	if t.Programs, err = h.Programs(ctx); err != nil {
		return err
	}
	defer os.RemoveAll(t.Dir) //nolint:errcheck // the next check or agent tries again
	scratch, err := startScratch(ctx, h, t)
	if err != nil {
		return fmt.Errorf("start a scratch server in %s: %w", t.Dir, err)
	}
	defer scratch.Kill()
	defer func() { t.Pair.Close() }()
	if t.Pair.Source, err = t.Source.Connect(ctx); err != nil {
		return err
	}
	err = rehearseCopy(ctx, t, r)
	switch {
	case err == nil || ctx.Err() != nil:
		return err
	case report.IsPermanent(err):
		r.Obstacles = append(r.Obstacles, t.Explain(ctx, err))
		return nil
	}
	return fmt.Errorf("rehearse the copy: %w", err)
}

func rehearseCopy(ctx context.Context, t *transfer.Transfer, r *report.Report) (err error) {
	if err := copyschema.CreateDatabase(ctx, t.Pair.Source, t.Target, t.Database); err != nil {
		return err
	}
	if t.Pair.Target, err = t.Target.Connect(ctx, t.Database, nil); err != nil {
		return err
	}
	t.Prepare = func(ctx context.Context) error {
		c, _, err := roles.ReadCarried(ctx, t.Pair.Source)
		if err != nil {
			return err
		}
		if err := createRoles(ctx, t.Pair.Target, c.Roles); err != nil {
			return err
		}
		if err := copyschema.SyncDatabaseRights(ctx, t.Pair, t.Database); err != nil {
			return err
		}
		plan, err := copyschema.PlanSettings(ctx, t.Pair, t.Target, t.Database)
		if err != nil {
			return err
		}
		r.AddNote("These settings of the source's server differ from this cluster's, so they become settings of the database", settings.WithoutSecrets(plan.Pinned))
		r.AddNote("These settings of this cluster's roles get the source's values in the imported database", plan.Overridden)
		r.AddNote("These settings of this cluster's roles are not set on the source, and apply in the imported database too", plan.Inherited)
		return plan.Apply(ctx, t.Pair.Target)
	}
	if err := t.ReadSourceSchema(ctx); err != nil {
		return err
	}
	o, err := t.Run(ctx, connect.Snapshot{})
	if err != nil {
		return err
	}
	r.Notes = append(r.Notes, o.Notes...)
	if missing := o.Baseline.Missing(); len(missing) > 0 && !t.Sample { // a sample has no foreign keys
		r.Notes = append(r.Notes, catalog.MissingNote(missing))
	}
	if !t.Offline { // CREATE SUBSCRIPTION locks every table at once
		if _, _, err := copyrows.HoldSnapshot(ctx, t.Pair.Target, connect.Snapshot{}); err != nil {
			return fmt.Errorf("in this cluster: %w", err)
		}
		if err := pgsql.Exec(ctx, t.Pair.Target, "ROLLBACK"); err != nil {
			return err
		}
	}
	if err := compare.Rehearse(ctx, t.Pair); err != nil {
		return err
	}
	if err := describeCollations(ctx, r, t.Pair); err != nil {
		return err
	}
	if err := describeNameClashes(ctx, r, t.Pair, t.Target.Major); err != nil {
		return err
	}
	t.SetStep("trying the logins")
	obstacles, err := roles.TryLogins(ctx, t.Pair, t.Target, t.Database)
	r.Obstacles = append(r.Obstacles, obstacles...)
	if err != nil {
		return err
	}
	statements, err := copyschema.OpenStatements(ctx, t.Pair, t.Database, state.Fence{})
	if err == nil {
		err = pgsql.Exec(ctx, t.Pair.Target, statements...)
	}
	if err != nil || !t.Sample {
		return err
	}
	r.Notes = append(r.Notes, "The database is large, so the rehearsal copied only the first rows of each table.")
	t.SetStep("checking foreign keys")
	return findOrphans(ctx, r, t.Pair.Source)
}

// describeNameClashes notes the names that the cluster's version takes for itself.
func describeNameClashes(ctx context.Context, r *report.Report, p connect.Pair, major int) error {
	builtins, err := nameclash.Read(ctx, p.Source)
	if err != nil {
		return err
	}
	clashes, err := nameclash.Find(ctx, p.Target, builtins)
	for _, text := range clashes.Notes(major) {
		r.Notes = append(r.Notes, pgsql.Pretty(text)+".")
	}
	return err
}

// createRoles leaves the passwords out of the scratch server.
func createRoles(ctx context.Context, scratch *pgx.Conn, wanted []roles.Role) error {
	wanted = slices.Clone(wanted)
	for i := range wanted {
		wanted[i].Password = ""
	}
	statements, _, err := roles.Statements(ctx, scratch, wanted, nil)
	if err != nil {
		return err
	}
	return report.AsRefusal("copy the roles", pgsql.Exec(ctx, scratch, strings.Join(statements, ";\n")))
}

// clusterSettingsSQL prints the settings that can decide whether a restore or a login succeeds.
const clusterSettingsSQL = `SELECT DISTINCT ON (lower(f.name)) f.name || ' = ''' || replace(replace(replace(
		CASE WHEN context = 'postmaster' THEN reset_val ELSE f.setting END, '\', '\\'), '''', ''''''), E'\n', '\n') || ''''
	FROM pg_file_settings f LEFT JOIN pg_settings s ON lower(s.name) = lower(f.name)
	WHERE (applied OR context = 'postmaster') AND (f.name LIKE '%.%' OR context IN ('user', 'superuser') AND s.name !~ '^log_|tablespace|^wal_|^backup'
		OR s.name IN ('shared_preload_libraries', 'max_connections', 'max_locks_per_transaction', 'max_prepared_transactions'))
	ORDER BY lower(f.name), seqno DESC`

// startScratch starts a server with the cluster's settings and roles, and sets t.Target.
func startScratch(ctx context.Context, h *connect.Member, t *transfer.Transfer) (_ *localpg.Server, err error) {
	admin, err := h.Connect(ctx, "postgres", nil)
	if err != nil {
		return nil, err
	}
	defer pgsql.Close(admin)
	settings, err1 := pgsql.Column[string](ctx, admin, clusterSettingsSQL)
	roles, _, err2 := roles.Read(ctx, admin)
	if err := cmp.Or(err1, err2); err != nil {
		return nil, err
	}
	if err := connect.MakeScratchDir(t.Programs, t.Dir); err != nil {
		return nil, err
	}
	initdb := t.Programs.Command(ctx, t.Dir, "initdb", "--no-sync", "--username", connect.Superuser, "--encoding=UTF8", "--locale=C", "--auth=trust", "data")
	if _, err := localpg.Output(initdb); err != nil {
		return nil, err
	}
	dir, err := os.OpenRoot(t.Dir)
	if err != nil {
		return nil, err
	}
	defer dir.Close() //nolint:errcheck // a directory
	const conf = "data/postgresql.conf"
	if err := dir.WriteFile(conf, []byte(strings.Join(settings, "\n")+"\n"), 0o600); err != nil { // the file keeps its owner
		return nil, err
	}
	scratch, err := t.Programs.Start(ctx, filepath.Join(t.Dir, "data"), "fsync=off", "full_page_writes=off", "wal_level=minimal", "max_wal_senders=0",
		"max_wal_size=128MB", "shared_buffers=32MB", "maintenance_work_mem=64MB", "dynamic_shared_memory_type=mmap")
	if err != nil {
		return nil, err
	}
	t.Target = connect.Server{SocketDir: scratch.SocketDir, Port: 5432, Major: h.Server().Major}
	var c *pgx.Conn
	err = scratch.AwaitReady()
	if err == nil {
		c, err = t.Target.Connect(ctx, "postgres", nil)
	}
	if err == nil {
		err = createRoles(ctx, c, withOwnRoles(roles))
		pgsql.Close(c)
	}
	if err != nil {
		scratch.Kill()
		return nil, err
	}
	return scratch, nil
}

// withOwnRoles adds the roles that roles.Read leaves out. The source has them too if it is a holdfast cluster.
func withOwnRoles(others []roles.Role) []roles.Role {
	for _, name := range []string{"holdfast_replication", "holdfast_rewind", "holdfast_rescue"} {
		others = append(others, roles.Role{Name: name, Comment: "NULL"})
	}
	return others
}

// foreignKeysSQL returns a query for each foreign key that finds a violating row, the cheapest first.
const foreignKeysSQL = `SELECT format('%I on %s', conname, conrelid::regclass) AS name, nspname AS schema, ` + catalog.ExcludedSQL + ` AS excluded,
	format('SELECT ROW(%s)::text FROM %s %s f WHERE %s AND NOT EXISTS (SELECT FROM %s %s p WHERE %s) LIMIT 1', k.columns,
		CASE WHEN child.relkind = 'r' THEN 'ONLY' END, conrelid::regclass, k.filled, ` +
	`CASE WHEN parent.relkind = 'r' THEN 'ONLY' END, confrelid::regclass, k.equal) AS query
FROM pg_constraint JOIN pg_class child ON child.oid = conrelid JOIN pg_class parent ON parent.oid = confrelid ` +
	`JOIN pg_namespace ON pg_namespace.oid = parent.relnamespace,
LATERAL (SELECT string_agg(format('f.%I', f.attname), ', ') AS columns, string_agg(format('f.%I IS NOT NULL', f.attname), ' AND ') AS filled,
		string_agg(format('p.%I OPERATOR(%s.%s) f.%I%s', p.attname, oprnamespace::regnamespace, oprname, f.attname,
			CASE WHEN p.attcollation <> f.attcollation THEN ' COLLATE ' || nullif(p.attcollation, 0)::regcollation END), ' AND ') AS equal
	FROM unnest(conkey, confkey, conpfeqop) u (child, parent, operator) JOIN pg_operator o ON o.oid = u.operator
	JOIN pg_attribute f ON (f.attrelid, f.attnum) = (conrelid, u.child) JOIN pg_attribute p ON (p.attrelid, p.attnum) = (confrelid, u.parent)) k
WHERE contype = 'f' AND conparentid = 0 AND conrelid IN (SELECT c.oid FROM ` + catalog.UserRelationsSQL + `) AND (` + catalog.ExcludedSQL + `
	OR convalidated AND to_json(pg_constraint) ->> 'conperiod' IS DISTINCT FROM 'true')
ORDER BY child.relpages::int8 + parent.relpages`

// findOrphans searches the source for rows that were written while triggers were off.
func findOrphans(ctx context.Context, r *report.Report, source *pgx.Conn) error {
	keys, err := pgsql.Records[struct {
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
			r.AddObstacle("foreign key "+pgsql.Pretty(key.Name)+" refers to an excluded schema", transfer.FixExcluded(key.Schema))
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
			r.AddObstacle("rows violate foreign key "+pgsql.Pretty(key.Name)+", such as one with the key "+pgsql.Shorten(string(results[1].Rows[0][0])),
				transfer.FixRows)
		}
	}
	if len(unchecked) > 0 {
		r.Notes = append(r.Notes, "There was no time to check the rows of these foreign keys, and a violation would end the import: "+pgsql.ShortList(unchecked)+".")
	}
	return nil
}

// describeCollations names the collations whose library differs between the two sides.
func describeCollations(ctx context.Context, r *report.Report, p connect.Pair) error {
	source, err := collation.Referenced(ctx, p.Source)
	if err != nil {
		return fmt.Errorf("list the source's collations: %w", err)
	}
	target, err := collation.Referenced(ctx, p.Target)
	var changed []string
	for _, to := range target {
		i := slices.IndexFunc(source, func(u collation.Use) bool { return pgsql.Pretty(u.Name) == pgsql.Pretty(to.Name) })
		if i < 0 || source[i].Actual == to.Actual {
			continue
		}
		name := to.Name
		if to.OID == collation.DefaultOID {
			name = "the database's default"
		}
		changed = append(changed, fmt.Sprintf("%s (%s %s to %s)", name, to.Provider, cmp.Or(source[i].Actual, "unknown"), cmp.Or(to.Actual, "unknown")))
	}
	r.AddNote("These collations have another version here. Indexes are built anew, but some text may sort, compare or change case differently", changed)
	return err
}
