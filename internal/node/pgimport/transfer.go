//go:build linux

package pgimport

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/conninfo"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
)

// transfer fills an empty database from one snapshot of the source. The first copy and its
// rehearsal run the same code, and differ in the target.
type transfer struct {
	Spec
	pair        pair // neither session is in a transaction
	source      *source
	target      server
	in          localpg.Install
	dir         string // for the dump of the schema
	publication string
	sample      bool // copy a few rows of each table
	setStep     func(string)
	prepare     func(context.Context) error // copies the roles and the settings

	before  schema   // of the source
	began   bool     // to read the source
	untried []string // tables whose checks need rows that the sample lacks
}

// outcome is how the copy differs from the source.
type outcome struct {
	baseline baseline
	notes    []string
}

// readSourceSchema must precede run and the creation of its snapshot.
func (t *transfer) readSourceSchema(ctx context.Context) (err error) {
	t.before, err = readSchema(ctx, t.pair.source, t.publication)
	return err
}

// run closes snap's connection. Without one, it takes a snapshot of its own.
func (t *transfer) run(ctx context.Context, snap snapshot) (o outcome, err error) {
	t.began = true
	holder, err := t.source.connect(ctx)
	if err != nil {
		closeConn(snap.conn)
		return o, err
	}
	defer closeConn(holder)
	if t.publication != "" { // only a rehearsal gives up on a table that is locked
		_ = execAll(ctx, holder, "SET lock_timeout = 0") // the next statement reports a lost connection
	}
	name, tables, err := holdSnapshot(ctx, holder, snap)
	if err != nil {
		return o, err
	}
	t.setStep("dumping the schema")
	d := &dump{Spec: t.Spec, source: t.source, target: t.target, in: t.in, dir: t.dir, publication: t.publication, sample: t.sample}
	if err := d.write(ctx, name); err != nil {
		return o, err
	}
	after, err := readSchema(ctx, t.pair.source, t.publication)
	if err != nil {
		return o, err
	}
	if err := t.prepare(ctx); err != nil { // after the dump, which may name new roles
		return o, err
	}
	if err := d.readPlan(ctx, holder, t.pair.target); err != nil {
		return o, err
	}
	t.setStep("restoring the schema")
	if err := d.restoreTables(ctx); err != nil {
		return o, err
	}
	if _, err := syncUndumped(ctx, t.pair); err != nil {
		return o, err
	}
	t.setStep("copying the rows")
	if t.untried, err = copyRows(ctx, t.source, t.target, t.Spec, name, tables, t.sample); err != nil {
		return o, err
	}
	closeConn(holder) // the source can vacuum and alter its tables again
	if o.notes, err = t.finish(ctx, d); err != nil {
		return o, err
	}
	restored, err := readSchema(ctx, t.pair.target, t.publication)
	if err != nil {
		return o, err
	}
	o.baseline = newBaseline(t.before, after, restored)
	notes, err := rightsNotes(ctx, o.baseline, t.pair, t.publication)
	o.notes = append(o.notes, notes...)
	return o, err
}

// holdSnapshot keeps a snapshot alive in holder's transaction. Like pg_dump it locks the tables,
// because TRUNCATE and ALTER TABLE would make them look empty.
func holdSnapshot(ctx context.Context, holder *pgx.Conn, snap snapshot) (name string, tables []table, err error) {
	if snap.conn == nil {
		err = execAll(ctx, holder, beginSnapshotSQL)
	} else {
		err = useSnapshot(ctx, holder, snap.name)
		closeConn(snap.conn)
	}
	if err != nil {
		return "", nil, err
	}
	if tables, err = listTables(ctx, holder, ""); err != nil {
		return "", nil, err
	}
	for batch := range slices.Chunk(tableNames(tables), 500) {
		if err := execAll(ctx, holder, "LOCK ONLY "+strings.Join(batch, ", ONLY ")+" IN ACCESS SHARE MODE"); err != nil {
			return "", nil, fmt.Errorf("lock all tables: %w", err)
		}
	}
	name, err = value[string](ctx, holder, "SELECT pg_export_snapshot()")
	return name, tables, err
}

// dump carries the schema with pg_dump and pg_restore. Call its methods in their order in this file.
type dump struct {
	Spec
	source      *source
	target      server
	in          localpg.Install
	dir         string
	publication string // the import's own, which is left out
	sample      bool   // leave out the foreign keys

	plan restorePlan
}

const dumpName = "schema.dump"

// write runs pg_dump in the named snapshot.
func (d *dump) write(ctx context.Context, snapshot string) error {
	params := maps.Clone(d.source.params)
	maps.Copy(params, map[string]string{"connect_timeout": "10", "keepalives_idle": "10", "keepalives_interval": "5", "keepalives_count": "4",
		"options": params["options"] + " -c lc_monetary=C"})
	args := []string{"--dbname", conninfo.Format(params), "--no-password", "--format=custom", "--file", dumpName, "--schema-only",
		"--snapshot", snapshot, "--no-sync", "--no-subscriptions", "--quote-all-identifiers",
		"--lock-wait-timeout", sourceLockTimeout} // it could queue behind an ALTER TABLE that waits for the holder
	for _, name := range d.ExcludeSchemas {
		args = append(args, "--exclude-schema", ident(name)) // in quotes, it is no pattern
	}
	cmd := d.in.Command(ctx, d.dir, "pg_dump", args...)
	cmd.Env = append(cmd.Env, "PGPASSWORD="+d.source.password)
	out, err := localpg.Output(cmd)
	if strings.Contains(out, "LOCK TABLE ") { // another attempt may get the lock
		return err
	}
	return programError("dump the schema", out, err)
}

// readPlan decides what the restore runs, and in which order. source must be in the dump's snapshot.
func (d *dump) readPlan(ctx context.Context, source, target *pgx.Conn) error {
	const listing = "toc"
	if _, err := localpg.Output(d.in.Command(ctx, d.dir, "pg_restore", "--list", "--verbose", "--file", listing, dumpName)); err != nil {
		return err
	}
	dir, err := os.OpenRoot(d.dir)
	if err != nil {
		return err
	}
	defer dir.Close() //nolint:errcheck // a directory
	text, err := dir.ReadFile(listing)
	if err != nil {
		return err
	}
	entries, err := parseTOC(string(text))
	if err != nil {
		return err
	}
	superusers, err := column[string](ctx, target, "SELECT rolname::text FROM pg_roles WHERE rolsuper")
	if err != nil {
		return err
	}
	x, err := readExceptions(ctx, source, d.publication, superusers)
	for _, e := range entries {
		if d.sample && e.is("FK CONSTRAINT") { // findOrphans tries these on the source
			x.LeftOut = append(x.LeftOut, e.object)
		}
	}
	d.plan = planRestore(entries, x)
	return err
}

// restoreTables creates what must exist before the rows.
func (d *dump) restoreTables(ctx context.Context) error {
	return d.restore(ctx, d.plan.before, "--section=pre-data")
}

// restoreIndexes creates the indexes, the constraints and whatever else follows the rows.
func (d *dump) restoreIndexes(ctx context.Context) error {
	for _, step := range []struct {
		batch
		jobs int
	}{{d.plan.indexes, d.Jobs}, {d.plan.attachments, 1}, {d.plan.partitionKeys, 1}, {d.plan.keys, d.Jobs}} {
		if err := d.restore(ctx, []batch{step.batch}, "--section=post-data", "--jobs", strconv.Itoa(step.jobs)); err != nil {
			return err
		}
	}
	return nil
}

// restoreEventTriggers comes last, so that the restore fires none.
func (d *dump) restoreEventTriggers(ctx context.Context) error {
	return d.restore(ctx, d.plan.triggers)
}

func (d *dump) restore(ctx context.Context, batches []batch, flags ...string) error {
	const list = "list"
	dir, err := os.OpenRoot(d.dir)
	if err != nil {
		return err
	}
	defer dir.Close() //nolint:errcheck // a directory
	params := d.target.params(d.Database)
	// The commit that ends the phase waits for the standbys.
	params["options"] = d.target.settings().With("synchronous_commit", "off").Options()
	for _, b := range batches {
		if len(b.ids) == 0 {
			continue
		}
		if err := dir.WriteFile(list, []byte(b.list()), 0o600); err != nil {
			return err
		}
		if err := d.in.Chown(dir, list); err != nil {
			return err
		}
		args := append([]string{"--dbname", conninfo.Format(params), "--no-password", "--exit-on-error", "--no-tablespaces", "--use-list", list}, flags...)
		if b.noOwner {
			args = append(args, "--no-owner")
		}
		if out, err := localpg.Output(d.in.Command(ctx, d.dir, "pg_restore", append(args, dumpName)...)); err != nil {
			return programError("restore the schema", out, err)
		}
	}
	return nil
}

// syncPublicComment removes initdb's comment on schema public if the source has none.
// With --quote-all-identifiers, pg_dump does not notice that it was removed.
func syncPublicComment(ctx context.Context, p pair) error {
	uncomment, err := column[string](ctx, p.source, `SELECT 'COMMENT ON SCHEMA public IS NULL' FROM pg_namespace WHERE nspname = 'public' AND oid < 16384
		AND obj_description(oid, 'pg_namespace') IS NULL`)
	if err != nil {
		return err
	}
	return execAll(ctx, p.target, uncomment...)
}

// copyRows streams each table from the source into the target.
// With sample it takes only the first rows, and returns the tables whose checks need rows that the sample lacks.
func copyRows(ctx context.Context, src *source, target server, spec Spec, snapshot string, tables []table, sample bool) (untried []string, _ error) {
	pairs, closeAll, err := openPairs(ctx, src, target, spec.Database, spec.Jobs)
	if err != nil {
		return nil, err
	}
	defer closeAll()
	for _, p := range pairs {
		if err := useSnapshot(ctx, p.source, snapshot); err != nil {
			return nil, err
		}
		if err := execAll(ctx, p.target, "SET synchronous_commit = off"); err != nil {
			return nil, err
		}
		if sample {
			if err := execAll(ctx, p.source, sameSampleSQL); err != nil {
				return nil, err
			}
		}
	}
	var mu sync.Mutex
	for wave := range 3 {
		some := slices.DeleteFunc(slices.Clone(tables), func(x table) bool { return copyWave(x) != wave })
		if err := eachTable(ctx, pairs, some, func(ctx context.Context, p pair, x table) error {
			limit := 0
			if sample && !x.Extension {
				limit = sampleRows(x, sampleBytes/int64(len(tables)))
			}
			if err := fillTable(ctx, x, p, limit); failedOnlyAsSample(ctx, x, p.source, limit, err) {
				mu.Lock()
				defer mu.Unlock()
				untried = append(untried, x.Name)
				return nil
			} else if err != nil {
				return err
			}
			return checkGenerated(ctx, x, p, limit)
		}); err != nil {
			return nil, err
		}
	}
	return untried, nil
}

// finish does what follows the rows. It returns notes on what differs from the source.
func (t *transfer) finish(ctx context.Context, d *dump) (notes []string, err error) {
	p := t.pair
	if !t.sample {
		if err := syncLargeObjects(ctx, p); err != nil {
			return nil, err
		}
	}
	if err := syncPublicComment(ctx, p); err != nil {
		return nil, err
	}
	if err := syncSequences(ctx, p); err != nil {
		return nil, err
	}
	t.setStep("restoring indexes and constraints")
	if err := d.restoreIndexes(ctx); err != nil {
		return nil, err
	}
	adopted, err := syncOwners(ctx, p)
	if err != nil {
		return nil, err
	}
	lost, err := syncPrivileges(ctx, p)
	if err != nil {
		return nil, err
	}
	unreadable, err := completeUserMappings(ctx, p)
	if err != nil {
		return nil, err
	}
	t.setStep("refreshing materialized views")
	// A view's query may reject a sample that lacks rows, but must be able to find its objects.
	remote, err := refreshMatviews(ctx, p, false)
	if err != nil && (!t.sample || !rejectsRows(err)) {
		return nil, err
	}
	if err := d.restoreEventTriggers(ctx); err != nil {
		return nil, err
	}
	var r Report
	if !t.sample {
		changed, err := changedMatviews(ctx, p)
		if err != nil {
			return nil, err
		}
		r.note("These materialized views get another number of rows here. Either the source's are out of date, or they depend on the session that "+
			"refreshes them; then refresh them yourself after the cutover", changed)
	}
	slices.Sort(t.untried)
	r.note("The check constraints of these tables reject the rehearsal's sample, probably because they read other rows, so only the first copy tests them", t.untried)
	r.note("These objects of extensions cannot keep their owners, and belong to "+superuser+" here", adopted)
	r.note("These objects do not exist in this cluster's version, so their privileges are left out", lost)
	r.note("These materialized views read foreign tables, so they stay empty until the cutover refreshes them", remote)
	r.note("The options of these user mappings are unreadable; set them here after the first copy", unreadable)
	err = describeCopy(ctx, &r, p)
	return r.Notes, err
}

// describeCopy notes what pg_restore cannot reproduce.
func describeCopy(ctx context.Context, r *Report, p pair) error {
	const ownersSQL = `SELECT coalesce(json_object_agg(name, pg_get_userbyid(owner)), '{}') FROM ` + superuserObjectsSQL
	const columnsSQL = `SELECT coalesce(json_object_agg(` + relationNameSQL + `, (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute
		WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped)), '{}') FROM ` + userRelationsSQL + ` WHERE c.oid IN (SELECT inhrelid FROM pg_inherits) AND relkind IN ('r', 'f')`
	// findUndumped cannot see a change in the transaction that created the extension.
	const functionsSQL = `SELECT coalesce(json_object_agg(format('%s (%s %s)', p.oid::regprocedure, extname, extversion), concat(provolatile, proisstrict, prosecdef, proconfig)), '{}')
		FROM pg_proc p JOIN pg_depend ON classid = p.tableoid AND objid = p.oid AND deptype = 'e' JOIN pg_extension e ON e.oid = refobjid`
	for _, x := range []struct{ sql, text string }{
		{functionsSQL, "These functions of extensions have other attributes here, such as IMMUTABLE; if you altered them, repeat that as " + superuser + " before the cutover"},
		{ownersSQL, "Only a superuser may own these objects here, so they belong to " + superuser},
		{columnsSQL, "These tables get their inherited columns first, which changes SELECT * and INSERT without a column list"},
	} {
		source, err1 := value[map[string]string](ctx, p.source, x.sql)
		target, err2 := value[map[string]string](ctx, p.target, x.sql)
		if err := errors.Join(err1, err2); err != nil {
			return err
		}
		r.note(x.text, slices.DeleteFunc(slices.Sorted(maps.Keys(source)), func(name string) bool { return target[name] == "" || target[name] == source[name] }))
	}
	return nil
}

// analyze covers partitioned tables, which vacuumdb and autovacuum skip. Each includes its partitions.
func analyze(ctx context.Context, c *pgx.Conn, target server, spec Spec) (failed []string, err error) {
	tables, err := records[table](ctx, c, `WITH remote AS (SELECT pg_partition_root(oid) FROM pg_class WHERE relkind = 'f' AND relispartition)
		SELECT `+relationNameSQL+` AS name FROM `+userRelationsSQL+` WHERE CASE WHEN pg_partition_root(c.oid) IN (SELECT * FROM remote) THEN relkind = 'r'
			ELSE relkind IN ('r', 'p', 'm') AND NOT relispartition END ORDER BY pg_relation_size(c.oid) DESC`)
	if err != nil {
		return nil, err
	}
	pairs := make([]pair, spec.Jobs)
	for i := range pairs {
		if pairs[i].target, err = target.connect(ctx, spec.Database, nil); err != nil {
			return nil, err
		}
		defer pairs[i].close()
	}
	rejected := make(chan string, len(tables))
	err = eachTable(ctx, pairs, tables, func(ctx context.Context, p pair, x table) error {
		err := execAll(ctx, p.target, ownSettingsSQL+"; SET LOCAL search_path TO DEFAULT; SET LOCAL synchronous_commit = off; ANALYZE "+x.Name)
		if err != nil && !p.target.IsClosed() { // such as a foreign child that is out of reach
			rejected <- x.Name
			return nil
		}
		return err
	})
	close(rejected)
	for name := range rejected {
		failed = append(failed, name)
	}
	return failed, err
}

func makeScratchDir(in localpg.Install, dir string) error {
	parent, err := os.OpenRoot(filepath.Dir(dir))
	if err != nil {
		return err
	}
	defer parent.Close() //nolint:errcheck // a directory
	name := filepath.Base(dir)
	if err := parent.RemoveAll(name); err != nil {
		return err
	}
	if err := parent.Mkdir(name, 0o700); err != nil {
		return err
	}
	return in.Chown(parent, name)
}
