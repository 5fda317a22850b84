package copyschema

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/conninfo"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
)

// Dump carries the schema with pg_dump and pg_restore. Call its methods in the order in which they are declared.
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

// object identifies a row of one of the source's catalogs.
type object struct{ Class, OID uint32 }

// classEventTrigger is the OID of pg_event_trigger.
const classEventTrigger = 3466

// entry is an item of a dump's table of contents.
type entry struct {
	id int
	object
	label     string // kind, schema, name and owner
	dependsOn []int
}

// parseTOC reads the output of `pg_restore --list --verbose`.
func parseTOC(text string) (entries []entry, err error) {
	for line := range strings.Lines(text) {
		line = strings.TrimSuffix(line, "\n")
		if ids, ok := strings.CutPrefix(line, ";\tdepends on:"); ok && len(entries) > 0 {
			last := &entries[len(entries)-1]
			for word := range strings.FieldsSeq(ids) {
				id, err := strconv.Atoi(word)
				if err != nil {
					return nil, fmt.Errorf("pg_restore listed %q: %w", line, err)
				}
				last.dependsOn = append(last.dependsOn, id)
			}
		} else if line != "" && line[0] != ';' {
			var e entry
			words := strings.SplitN(line, " ", 4)
			if _, err := fmt.Sscanf(line, "%d; %d %d", &e.id, &e.Class, &e.OID); err != nil || len(words) < 4 {
				return nil, fmt.Errorf("pg_restore listed %q, which is not an entry", line)
			}
			e.label = words[3]
			entries = append(entries, e)
		}
	}
	return entries, nil
}

// exceptions are the objects that cannot be restored as they are.
type exceptions struct {
	LeftOut []object // with everything that belongs to them
	Adopted []object // only a superuser may own them, and their owner is none
}

// readExceptions leaves out the import's publication, and the objects outside any schema that need
// an excluded one. superusers are those of the target.
func readExceptions(ctx context.Context, source *pgx.Conn, publication string, superusers []string) (exceptions, error) {
	return pgsql.Record[exceptions](ctx, source, `SELECT ARRAY(SELECT json_build_object('class', classid::int8, 'oid', objid::int8) FROM (
		SELECT tableoid, oid FROM pg_publication WHERE pubname = $1
		UNION SELECT tableoid, oid FROM pg_extension e WHERE `+catalog.ExcludedExtensionSQL+`
		UNION SELECT classid, objid FROM pg_depend JOIN pg_proc p ON refclassid = p.tableoid AND refobjid = p.oid JOIN pg_namespace n ON n.oid = pronamespace
			WHERE `+catalog.ExcludedSQL+` AND classid = ANY ('{pg_event_trigger, pg_cast, pg_foreign_data_wrapper, pg_language, pg_transform, pg_am}'::regclass[])
	) o (classid, objid)) AS leftout, ARRAY(SELECT json_build_object('class', classid::int8, 'oid', objid::int8)
		FROM `+catalog.SuperuserObjectsSQL+` WHERE pg_get_userbyid(owner) <> ALL ($2::text[])) AS adopted`, publication, superusers)
}

// batch is one run of pg_restore.
type batch struct {
	ids     []int
	noOwner bool
}

// restorePlan has the batches in their order. pg_restore picks the section from each.
type restorePlan struct {
	before  []batch // the rows
	indexes batch   // and whatever else follows the rows
	// A parallel pg_restore can add a foreign key before the partitioned index that it needs is
	// complete, and its jobs can deadlock on partitions. So these entries run one at a time.
	attachments, partitionKeys batch
	keys                       batch   // the other foreign keys
	triggers                   []batch // event triggers come last, so that the restore fires none
}

// is reports whether the entry is of one of the kinds.
func (e entry) is(kinds ...string) bool {
	return slices.ContainsFunc(kinds, func(kind string) bool { return strings.HasPrefix(e.label, kind+" ") })
}

func planRestore(entries []entry, x exceptions) (plan restorePlan) {
	dumped, leftOut, late := map[int]bool{}, map[int]bool{}, map[int]bool{}
	partitioned, keys := map[int]bool{}, map[int]bool{}
	for _, e := range entries {
		dumped[e.id] = true
		for _, id := range e.dependsOn {
			partitioned[id] = partitioned[id] || e.is("TABLE ATTACH", "INDEX ATTACH")
		}
	}
	add := func(batches []batch, e entry) []batch {
		noOwner := slices.Contains(x.Adopted, e.object)
		if len(batches) == 0 || batches[len(batches)-1].noOwner != noOwner {
			batches = append(batches, batch{noOwner: noOwner})
		}
		last := &batches[len(batches)-1]
		last.ids = append(last.ids, e.id)
		return batches
	}
	for _, e := range entries {
		among := func(set map[int]bool) bool {
			return slices.ContainsFunc(e.dependsOn, func(id int) bool { return set[id] })
		}
		// Comments, grants and a publication's tables are parts. Anything else that needs a left-out object must fail.
		partOf := func(set map[int]bool) bool {
			return e.is("COMMENT", "ACL", "SECURITY LABEL", "PUBLICATION") && among(set)
		}
		onDumpedObject := e.is("ACL - SCHEMA public", `ACL - SCHEMA "public"`) || among(dumped)
		switch {
		case slices.Contains(x.LeftOut, e.object) || partOf(leftOut):
			leftOut[e.id] = true
		case e.is("ACL") && !onDumpedObject:
			leftOut[e.id] = true // on a built-in object or an extension's, which may differ here: see SyncPrivileges
		case e.Class == classEventTrigger || partOf(late):
			late[e.id], plan.triggers = true, add(plan.triggers, e)
		case e.is("INDEX ATTACH"):
			plan.attachments.ids = append(plan.attachments.ids, e.id)
		case e.is("FK CONSTRAINT") && among(partitioned):
			keys[e.id], plan.partitionKeys.ids = true, append(plan.partitionKeys.ids, e.id)
		case e.is("FK CONSTRAINT") || partOf(keys):
			keys[e.id], plan.keys.ids = true, append(plan.keys.ids, e.id)
		default:
			plan.before, plan.indexes.ids = add(plan.before, e), append(plan.indexes.ids, e.id)
		}
	}
	return plan
}

// list is the input of `pg_restore --use-list`.
func (b batch) list() string {
	var text strings.Builder
	for _, id := range b.ids {
		text.WriteString(strconv.Itoa(id) + ";\n")
	}
	return text.String()
}
