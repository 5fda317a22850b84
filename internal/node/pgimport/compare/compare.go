// Package compare finds differences between the source's database and its copy.
package compare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/follow"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/relay"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/session"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

const (
	// snapshotTimeout bounds how long replication pauses for the source's open transactions.
	snapshotTimeout = 2 * time.Minute
	// compareRounds allows for TRUNCATE, which makes a table look empty to an older snapshot.
	compareRounds = 3
)

// ReplicatedTables compares the subscribed tables at one LSN, and returns their number. It stores the names of those that differ.
func ReplicatedTables(ctx context.Context, s *session.Session, pairs []connect.Pair, rel *relay.Relay) (int, error) {
	s.SetStep("waiting for replication")
	if e, ok := errors.AsType[*follow.ApplyError](rel.Status().Failure); ok {
		return 0, report.Refuse("replication has stopped: %s", e.Text)
	}
	catchUp := func(ctx context.Context) error { return follow.CatchUp(ctx, pairs[0].Source, rel) }
	if err := session.Within(ctx, follow.CatchUpTimeout, "catching up", catchUp); err != nil {
		return 0, err
	}
	tables, _, err := follow.SplitTables(ctx, pairs[0], s.Store.State().Name())
	if err != nil {
		return 0, err
	}
	suspects := tables
	for round := 0; round < compareRounds && len(suspects) > 0; round++ {
		s.SetStep(fmt.Sprintf("comparing %d tables", len(suspects)))
		if suspects, err = compareAtOneLSN(ctx, s, pairs, rel, suspects); err != nil {
			return 0, err
		}
	}
	names := catalog.TableNames(suspects)
	slices.Sort(names)
	if !slices.Equal(names, s.Store.State().Mismatch) {
		err = s.Store.Update(ctx, func(st *state.State) { st.Mismatch = names })
	}
	if len(names) > 0 {
		err = report.Mismatch(names)
	}
	return len(tables), err
}

// compareAtOneLSN returns the tables that differ between two snapshots of the same transactions.
func compareAtOneLSN(ctx context.Context, s *session.Session, pairs []connect.Pair, rel *relay.Relay,
	tables []catalog.Table) (differing []catalog.Table, err error) {
	var holder connect.Pair // keeps the snapshots alive
	defer func() { holder.Close() }()
	if holder.Source, err = s.Source.Connect(ctx); err != nil {
		return nil, err
	}
	if holder.Target, err = s.Member.Connect(ctx, s.Store.State().Database, nil); err != nil {
		return nil, err
	}
	var sourceSnapshot, targetSnapshot string
	if err := session.Within(ctx, snapshotTimeout, "waiting for the source's open transactions", func(ctx context.Context) (err error) {
		sourceSnapshot, targetSnapshot, err = alignSnapshots(ctx, s, holder, rel)
		return err
	}); err != nil {
		return nil, err
	}
	var mu sync.Mutex
	err = connect.EachTable(ctx, pairs, tables, func(ctx context.Context, p connect.Pair, t catalog.Table) error {
		if err := pgsql.UseSnapshot(ctx, p.Source, sourceSnapshot); err != nil {
			return err
		}
		if err := pgsql.UseSnapshot(ctx, p.Target, targetSnapshot); err != nil {
			return err
		}
		want, got, err := Checksums(ctx, t, p)
		if want != got {
			mu.Lock()
			differing = append(differing, t)
			mu.Unlock()
		}
		if err != nil {
			return err
		}
		err = pgsql.Exec(ctx, p.Source, "ROLLBACK")
		return errors.Join(err, pgsql.Exec(ctx, p.Target, "ROLLBACK")) // releases the table
	})
	return differing, err
}

// alignSnapshots pauses replication at the LSN of a new slot's snapshot, and takes the target's
// snapshot there. The source's writers notice nothing.
func alignSnapshots(ctx context.Context, s *session.Session, holder connect.Pair, rel *relay.Relay) (source, target string, err error) {
	rel.Limit(0)
	defer rel.Release()
	snap, err := s.Source.CreateSlot(ctx, pgsql.Ident(s.Store.State().Name()+"_"+connect.NewID())+" TEMPORARY")
	if err != nil {
		return "", "", err
	}
	defer pgsql.Close(snap.Conn)
	rel.Limit(snap.LSN)
	if err := pgsql.UseSnapshot(ctx, holder.Source, snap.Name); err != nil {
		return "", "", err
	}
	if source, err = pgsql.Value[string](ctx, holder.Source, "SELECT pg_export_snapshot()"); err != nil {
		return "", "", err
	}
	if err := rel.Await(ctx, snap.LSN); err != nil {
		return "", "", err
	}
	if err := pgsql.Exec(ctx, holder.Target, pgsql.BeginSnapshotSQL); err != nil {
		return "", "", err
	}
	target, err = pgsql.Value[string](ctx, holder.Target, "SELECT pg_export_snapshot()")
	return source, target, err
}

// Checksum is the number of rows and the sum of their 64-bit hashes, so their order does not matter.
func Checksum(ctx context.Context, t catalog.Table, c *pgx.Conn, columns []string) (string, error) {
	return checksumOf(ctx, t, c, columns, "ONLY "+t.Name+" "+t.Filter)
}

func checksumOf(ctx context.Context, t catalog.Table, c *pgx.Conn, columns []string, rows string) (string, error) {
	result, err := c.PgConn().Exec(ctx, t.PreludeSQL()+`SELECT count(*) || '/' || coalesce(sum(hashtextextended(ROW(`+strings.Join(columns, ", ")+
		`)::text COLLATE "C", 0)), 0) FROM `+rows).ReadAll()
	if err != nil {
		return "", fmt.Errorf("read table %s: %w", pgsql.Pretty(t.Name), err)
	}
	return string(result[len(result)-1].Rows[0][0]), nil
}

// Checksums returns the table's checksum on each side.
func Checksums(ctx context.Context, t catalog.Table, p connect.Pair) (sourceSum, targetSum string, err error) {
	return concurrently(
		func() (string, error) { return Checksum(ctx, t, p.Source, t.PauseCronJobs(t.Columns)) },
		func() (string, error) { return Checksum(ctx, t, p.Target, t.Columns) })
}

// concurrently reads both sides at the same time, waits for both, and returns the first error.
func concurrently[T any](readSource, readTarget func() (T, error)) (source, target T, err error) {
	var both errgroup.Group
	both.Go(func() (err error) {
		source, err = readSource()
		return err
	})
	both.Go(func() (err error) {
		target, err = readTarget()
		return err
	})
	err = both.Wait()
	return source, target, err
}

// Rehearse runs the cutover's query of each table on both sides, for one row.
func Rehearse(ctx context.Context, p connect.Pair) error {
	tables, err := catalog.ListTables(ctx, p.Source, "")
	if err != nil {
		return err
	}
	for _, t := range tables {
		for _, c := range []*pgx.Conn{p.Source, p.Target} {
			_, err := checksumOf(ctx, t, c, t.Columns, "(SELECT * FROM ONLY "+t.Name+" "+t.Filter+" LIMIT 1) sample")
			if err != nil && pgsession.SQLState(err) != pgsql.UndefinedTable { // it was created or dropped during the rehearsal
				return err
			}
		}
	}
	return nil
}

// GeneratedColumns returns an obstacle if the target computes other values. Call it in the snapshot and with the limit of the copy.
func GeneratedColumns(ctx context.Context, t catalog.Table, p connect.Pair, limit int) error {
	for _, name := range t.Columns {
		if slices.Contains(t.Stored, name) {
			continue
		}
		rows := "ONLY " + t.Name + " " + t.Filter
		if limit > 0 {
			rows = fmt.Sprintf("(SELECT %s FROM %s LIMIT %d) sample", name, rows, limit)
		}
		want, err := checksumOf(ctx, t, p.Source, []string{name}, rows)
		if err != nil {
			return err
		}
		got, err := Checksum(ctx, t, p.Target, []string{name})
		if err != nil {
			return err
		}
		if got != want {
			return explainGenerated(ctx, t, p, name)
		}
	}
	return nil
}

func explainGenerated(ctx context.Context, t catalog.Table, p connect.Pair, name string) error {
	// An update recomputes only the columns that depend on one which it sets.
	input, err := pgsql.Value[string](ctx, p.Source, `SELECT coalesce((SELECT format('%I = %I', i.attname, i.attname)
		FROM pg_attribute g JOIN pg_attrdef ON (adrelid, adnum) = (g.attrelid, g.attnum)
		JOIN pg_attribute i ON i.attrelid = g.attrelid AND i.attidentity <> 'a' AND strpos(adbin::text, ':varattno ' || i.attnum || ' ') > 0
		WHERE g.attrelid = $1::regclass AND quote_ident(g.attname) = $2 ORDER BY i.attnum LIMIT 1), '')`, t.Name, name)
	if err != nil {
		return err
	}
	fix := "keep the values with ALTER COLUMN " + name + " DROP EXPRESSION on the source's table, and let a trigger compute new ones"
	if input != "" {
		fix = "UPDATE " + t.Name + " SET " + input +
			"; recomputes the values on the source, and fires the table's triggers. If they must stay, or still differ, " + fix
	}
	return &report.ObstacleError{Obstacle: report.Obstacle{Problem: "generated column " + pgsql.Pretty(name) + " of " + pgsql.Pretty(t.Name) +
		" gets other values here than the source has stored, because a function, dictionary or setting that it uses has changed or differs", Fix: fix}}
}

// Matviews returns the views whose refresh has changed their number of rows.
func Matviews(ctx context.Context, p connect.Pair) (changed []string, err error) {
	views, err := pgsql.Records[catalog.Matview](ctx, p.Source, catalog.MatviewsSQL)
	if err != nil {
		return nil, err
	}
	for _, v := range views {
		if !v.Populated || v.Remote {
			continue
		}
		want, err := pgsql.Value[int64](ctx, p.Source, "SELECT count(*) FROM "+v.Name)
		if err != nil && p.Source.IsClosed() {
			return nil, err
		} else if err != nil { // a refresh holds its lock, or the import may not read it
			changed = append(changed, v.Name+" (not compared)")
			continue
		}
		got, err := pgsql.Value[int64](ctx, p.Target, "SELECT count(*) FROM "+v.Name)
		if err != nil && p.Target.IsClosed() {
			return nil, err
		}
		if got != want {
			changed = append(changed, fmt.Sprintf("%s (%d, was %d)", v.Name, got, want))
		}
	}
	return changed, nil
}

// Schemas describes each object that differs, apart from those in the baseline.
func Schemas(ctx context.Context, p connect.Pair, st state.State) ([]string, error) {
	source, target, err := concurrently(
		func() (catalog.Schema, error) { return catalog.ReadSchema(ctx, p.Source, st.Name()) },
		func() (catalog.Schema, error) { return catalog.ReadSchema(ctx, p.Target, st.Name()) })
	if err != nil {
		return nil, err
	}
	return st.Baseline.Differences(source, target), nil
}

func SchemaBlocker(differences []string) string {
	return "the schemas differ: " + pgsql.ShortList(differences) + ". Make the same change on the target as user holdfast, undo it, or abort and start again"
}

// RightsNotes names the objects whose owner or privileges differ, which no way of printing explains.
func RightsNotes(ctx context.Context, b catalog.Baseline, p connect.Pair, publication string) ([]string, error) {
	if len(b) == 0 {
		return nil, nil
	}
	source, sourceErr := catalog.ReadHashes(ctx, p.Source, publication, true)
	target, targetErr := catalog.ReadHashes(ctx, p.Target, publication, true)
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(b)), func(name string) bool {
		return source[name] == 0 || target[name] == 0 || source[name] == target[name]
	})
	if err := cmp.Or(sourceErr, targetErr); err != nil || len(names) == 0 {
		return nil, err
	}
	return []string{"These objects have another owner or other privileges than on the source, so compare them in psql: " + pgsql.List(names) + "."}, nil
}

// DescribeCopy notes what pg_restore cannot reproduce.
func DescribeCopy(ctx context.Context, r *report.Report, p connect.Pair) error {
	const ownersSQL = `SELECT coalesce(json_object_agg(name, pg_get_userbyid(owner)), '{}') FROM ` + catalog.SuperuserObjectsSQL
	const columnsSQL = `SELECT coalesce(json_object_agg(` + catalog.RelationNameSQL +
		`, (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute
		WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped)), '{}') FROM ` + catalog.UserRelationsSQL +
		` WHERE c.oid IN (SELECT inhrelid FROM pg_inherits) AND relkind IN ('r', 'f')`
	for _, x := range []struct{ sql, text string }{
		{extensionFunctionsSQL, "These functions of extensions have other attributes here, such as IMMUTABLE; if you altered them, repeat that as " +
			connect.Superuser + " before the cutover"},
		{ownersSQL, "Only a superuser may own these objects here, so they belong to " + connect.Superuser},
		{columnsSQL, "These tables get their inherited columns first, which changes SELECT * and INSERT without a column list"},
	} {
		names, err := differingKeys(ctx, p, x.sql)
		if err != nil {
			return err
		}
		r.AddNote(x.text, names)
	}
	return nil
}

const extensionFunctionsSQL = `SELECT coalesce(json_object_agg(format('%s (%s %s)', p.oid::regprocedure, extname, extversion), ` +
	`concat(provolatile, proisstrict, prosecdef, proconfig)), '{}')
	FROM pg_proc p JOIN pg_depend ON classid = p.tableoid AND objid = p.oid AND deptype = 'e' JOIN pg_extension e ON e.oid = refobjid`

// ExtensionFunctions returns those with other attributes on the target. copyschema.FindUndumped cannot
// see a change in the transaction that created the extension.
func ExtensionFunctions(ctx context.Context, p connect.Pair) ([]string, error) {
	return differingKeys(ctx, p, extensionFunctionsSQL)
}

// differingKeys runs a query for a JSON object on both sides, and compares the keys that both have.
func differingKeys(ctx context.Context, p connect.Pair, sql string) ([]string, error) {
	source, err1 := pgsql.Value[map[string]string](ctx, p.Source, sql)
	target, err2 := pgsql.Value[map[string]string](ctx, p.Target, sql)
	if err := errors.Join(err1, err2); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(source)), func(name string) bool { return target[name] == "" || target[name] == source[name] }), nil
}
