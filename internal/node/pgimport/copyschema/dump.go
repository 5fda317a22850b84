package copyschema

import (
	"context"
	"maps"
	"os"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/conninfo"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
)

// Dump carries the schema with pg_dump and pg_restore. Call its methods in their order in this file.
type Dump struct {
	state.Spec
	Source      *connect.Source
	Target      connect.Server
	Programs    localpg.Install
	Dir         string
	Publication string // the import's own, which is left out
	Sample      bool   // leave out the foreign keys

	plan restorePlan
}

const dumpName = "schema.dump"

// Write runs pg_dump in the named snapshot.
func (d *Dump) Write(ctx context.Context, snapshot string) error {
	params := maps.Clone(d.Source.Params)
	maps.Copy(params, map[string]string{"connect_timeout": "10", "keepalives_idle": "10", "keepalives_interval": "5", "keepalives_count": "4",
		"options": params["options"] + " -c lc_monetary=C"})
	args := []string{"--dbname", conninfo.Format(params), "--no-password", "--format=custom", "--file", dumpName, "--schema-only",
		"--snapshot", snapshot, "--no-sync", "--no-subscriptions", "--quote-all-identifiers",
		"--lock-wait-timeout", connect.SourceLockTimeout} // it could queue behind an ALTER TABLE that waits for the holder
	for _, name := range d.ExcludeSchemas {
		args = append(args, "--exclude-schema", pgsql.Ident(name)) // in quotes, it is no pattern
	}
	cmd := d.Programs.Command(ctx, d.Dir, "pg_dump", args...)
	cmd.Env = append(cmd.Env, "PGPASSWORD="+d.Source.Password)
	out, err := localpg.Output(cmd)
	if strings.Contains(out, "LOCK TABLE ") { // another attempt may get the lock
		return err
	}
	return report.ProgramError("dump the schema", out, err)
}

// ReadPlan decides what the restore runs, and in which order. source must be in the dump's snapshot.
func (d *Dump) ReadPlan(ctx context.Context, source, target *pgx.Conn) error {
	const listing = "toc"
	if _, err := localpg.Output(d.Programs.Command(ctx, d.Dir, "pg_restore", "--list", "--verbose", "--file", listing, dumpName)); err != nil {
		return err
	}
	dir, err := os.OpenRoot(d.Dir)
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
	superusers, err := pgsql.Column[string](ctx, target, "SELECT rolname::text FROM pg_roles WHERE rolsuper")
	if err != nil {
		return err
	}
	x, err := readExceptions(ctx, source, d.Publication, superusers)
	for _, e := range entries {
		if d.Sample && e.is("FK CONSTRAINT") { // check.findOrphans tries these on the source
			x.LeftOut = append(x.LeftOut, e.object)
		}
	}
	d.plan = planRestore(entries, x)
	return err
}

// RestoreTables creates what must exist before the rows.
func (d *Dump) RestoreTables(ctx context.Context) error {
	return d.restore(ctx, d.plan.before, "--section=pre-data")
}

// RestoreIndexes creates the indexes, the constraints and whatever else follows the rows.
func (d *Dump) RestoreIndexes(ctx context.Context) error {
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

// RestoreEventTriggers comes last, so that the restore fires none.
func (d *Dump) RestoreEventTriggers(ctx context.Context) error {
	return d.restore(ctx, d.plan.triggers)
}

func (d *Dump) restore(ctx context.Context, batches []batch, flags ...string) error {
	const list = "list"
	dir, err := os.OpenRoot(d.Dir)
	if err != nil {
		return err
	}
	defer dir.Close() //nolint:errcheck // a directory
	params := d.Target.Params(d.Database)
	// The commit that ends the phase waits for the standbys.
	params["options"] = d.Target.Settings().With("synchronous_commit", "off").Options()
	for _, b := range batches {
		if len(b.ids) == 0 {
			continue
		}
		if err := dir.WriteFile(list, []byte(b.list()), 0o600); err != nil {
			return err
		}
		if err := d.Programs.Chown(dir, list); err != nil {
			return err
		}
		args := append([]string{"--dbname", conninfo.Format(params), "--no-password", "--exit-on-error", "--no-tablespaces", "--use-list", list}, flags...)
		if b.noOwner {
			args = append(args, "--no-owner")
		}
		if out, err := localpg.Output(d.Programs.Command(ctx, d.Dir, "pg_restore", append(args, dumpName)...)); err != nil {
			return report.ProgramError("restore the schema", out, err)
		}
	}
	return nil
}

// SyncPublicComment removes initdb's comment on schema public if the source has none.
// With --quote-all-identifiers, pg_dump does not notice that it was removed.
func SyncPublicComment(ctx context.Context, p connect.Pair) error {
	uncomment, err := pgsql.Column[string](ctx, p.Source, `SELECT 'COMMENT ON SCHEMA public IS NULL' FROM pg_namespace WHERE nspname = 'public' AND oid < 16384
		AND obj_description(oid, 'pg_namespace') IS NULL`)
	if err != nil {
		return err
	}
	return pgsql.Exec(ctx, p.Target, uncomment...)
}
