package check

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/roles"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/undumped"
)

// hazards are the objects that are copied intact, but work differently on another server. Names are quoted.
type hazards struct {
	TransactionIDs, ObjectIDs []string // columns
	IDReaders                 []string // functions that read the current transaction ID
	Functions                 []function
	Delegates                 []struct{ Name, Owner string } // run with their owner's rights
	Publications              []string                       // not quoted
	ActiveSlots               []string                       // not quoted
	Features                  features
}

type function struct{ Name, Body string }

// features are the server settings without which some statements fail.
type features struct{ Prepare, CommitTimes, Logical bool }

const (
	featuresSQL = `SELECT current_setting('max_prepared_transactions')::int > 0 AS prepare, current_setting('track_commit_timestamp')::bool AS committimes,
		` + postgres.AllowsLogicalSlotsSQL + ` AS logical`
	readsIDSQL = `~* '\m(txid_current|pg_current_xact_id|pg_current_snapshot)'`

	// hazardsSQL returns the functions whose bodies match one of the names in $1.
	hazardsSQL = `WITH RECURSIVE typed (oid, base) AS (
		SELECT oid, typname FROM pg_type WHERE oid < 16384 AND typname IN ('xid', 'xid8', 'pg_snapshot', 'txid_snapshot', 'pg_lsn', 'oid')
		UNION SELECT t.oid, base FROM typed JOIN pg_type t ON typed.oid IN (t.typbasetype, t.typelem)
	), col AS (
		SELECT ` + catalog.RelationNameSQL + ` || '.' || quote_ident(attname) AS name, base, pg_get_expr(adbin, adrelid) AS fallback
		FROM ` + catalog.UserRelationsSQL + ` JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND NOT attisdropped
		LEFT JOIN typed ON typed.oid = atttypid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
		WHERE relkind IN ('r', 'p') AND NOT relispartition AND NOT ` + catalog.InExtensionSQL + `
	), fn AS (
		SELECT p.oid::regprocedure::text AS name, prosrc, prosecdef, proowner FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace
		WHERE p.oid >= 16384 AND NOT ` + catalog.ExcludedSQL +
		` AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e')
	) SELECT ARRAY(SELECT name FROM col WHERE base <> 'oid' OR fallback ` + readsIDSQL + ` ORDER BY 1) AS transactionids,
		ARRAY(SELECT name FROM col WHERE base = 'oid' ORDER BY 1) AS objectids,
		ARRAY(SELECT name FROM fn WHERE prosrc ` + readsIDSQL + ` ORDER BY 1) AS idreaders,
		ARRAY(SELECT json_build_object('name', name, 'body', prosrc) FROM fn
			WHERE EXISTS (SELECT FROM unnest($1::text[]) word WHERE strpos(lower(prosrc), lower(word)) > 0) ORDER BY name) AS functions,
		ARRAY(SELECT json_build_object('name', name, 'owner', pg_get_userbyid(proowner)) FROM (SELECT name, proowner FROM fn WHERE prosecdef
			UNION SELECT ` + catalog.RelationNameSQL + `, relowner FROM ` + catalog.UserRelationsSQL +
		` WHERE relhasrules AND NOT ` + catalog.InExtensionSQL + `) o ORDER BY name) AS delegates,
		ARRAY(SELECT pubname FROM pg_publication ORDER BY 1) AS publications, ARRAY(SELECT slot_name FROM pg_replication_slots WHERE active) AS activeslots,
		(SELECT to_json(f) FROM (` + featuresSQL + `) f) AS features`
)

func readHazards(ctx context.Context, source *pgx.Conn, spec state.Spec) (hazards, error) {
	words := append([]string{}, spec.ExcludeSchemas...)
	if name := spec.Source.Params["dbname"]; name != spec.Database {
		words = append(words, name)
	}
	return pgsql.Record[hazards](ctx, source, hazardsSQL, words)
}

// qualifiedBy returns the functions whose bodies have a name of so many parts that begins with prefix.
func (h hazards) qualifiedBy(prefix string, parts int) (names []string) {
	pattern := regexp.MustCompile(`(?i)(?:^|[^\pL\pN_$])"?` + regexp.QuoteMeta(prefix) + `"?` + strings.Repeat(`\s*\.\s*(?:"[^"]+"|[\pL\pN_$%]+)`, parts-1))
	for _, f := range h.Functions {
		if pattern.MatchString(f.Body) {
			names = append(names, f.Name)
		}
	}
	return names
}

func describeHazards(r *report.Report, spec state.Spec, f facts) {
	h := f.hazards
	r.AddNote("These columns hold transaction IDs or WAL positions of the source. This cluster counts on its own, "+
		"so new rows can sort before old ones, and old ones can seem uncommitted. "+
		"Let their consumers finish before the cutover, and reset the values and the consumers' positions after it", h.TransactionIDs)
	r.AddNote("These functions read transaction IDs, which do not continue from the source's here; check what they store", h.IDReaders)
	r.AddNote("These columns have type oid. Large objects keep their OIDs, but tables, roles and other objects get new ones; "+
		"a type such as regclass is carried by name", h.ObjectIDs)
	for _, schema := range spec.ExcludeSchemas {
		r.AddNote("These functions name the excluded schema "+schema+", and fail here when they use it", h.qualifiedBy(schema, 2))
	}
	if name := spec.Source.Params["dbname"]; name != spec.Database {
		r.AddNote("These functions name objects with the database "+name+", and fail under another database name", h.qualifiedBy(name, 3))
	}
	var weakened []string
	for _, d := range h.Delegates {
		if slices.Contains(f.roles.Locked, d.Owner) && !slices.Contains(f.target.Superusers, d.Owner) {
			weakened = append(weakened, d.Name+" of "+d.Owner)
		}
	}
	r.AddNote("These functions and views run with the rights of an owner that loses its special attributes here, so they can fail or see fewer rows. "+
		"After the cutover, grant the owner what they need, or give them another owner", weakened)

	var settings []string
	if h.Features.Prepare && !f.features.Prepare {
		settings = append(settings, "max_prepared_transactions (for PREPARE TRANSACTION)")
	}
	if h.Features.CommitTimes && !f.features.CommitTimes {
		settings = append(settings, "track_commit_timestamp")
	}
	losesLogical := h.Features.Logical && !f.features.Logical
	if own := slices.DeleteFunc(slices.Clone(h.Publications), state.IsImportName); len(own) > 0 && losesLogical {
		settings = append(settings, "wal_level=logical (for the publications "+strings.Join(own, " and ")+")")
	}
	r.AddNote("These features are on at the source and off here. If the application needs them, "+
		"use `holdfast config set` and `holdfast restart --rolling` before the cutover", settings)
	if h.Features.CommitTimes {
		r.Notes = append(r.Notes, "The commit timestamps of existing rows are not carried.")
	}
}

func describeRoles(r *report.Report, spec state.Spec, f facts) {
	var kept, promoted, bypassing, unknown, supers, skipped []string
	for _, role := range f.roles.Roles {
		if slices.Contains(f.target.Roles, role.Name) {
			kept = append(kept, role.Name)
			if !role.WasSuper && slices.Contains(f.target.Superusers, role.Name) {
				promoted = append(promoted, role.Name)
			}
			if !strings.Contains(role.Attributes, " BYPASSRLS") && slices.Contains(f.target.Bypassers, role.Name) {
				bypassing = append(bypassing, role.Name)
			}
			continue
		}
		switch {
		case !role.Login || role.UsablePassword():
		case role.Name == spec.Source.Params["user"] && spec.Source.Password != "":
			r.Notes = append(r.Notes, "Role "+role.Name+" gets the password that you gave, because its own cannot be copied.")
		case !f.passwordsReadable || role.Password != "":
			unknown = append(unknown, role.Name)
		}
		if role.Super && role.Held {
			supers = append(supers, role.Name)
		}
	}
	for _, setting := range f.source.Settings {
		if name, _, _ := strings.Cut(setting, "="); !f.settingNames.Accepts(setting) && !slices.Contains(skipped, name) {
			skipped = append(skipped, name)
		}
	}
	r.AddNote("These roles exist in this cluster, and keep their passwords and attributes", kept)
	r.AddNote("Their passwords here may not be the source's, so the cutover waits until you set these again, after the start",
		f.roleSets.UnverifiedPasswords(spec, f.passwordsReadable))
	r.AddNote("These attributes of theirs differ from the source's; change them here with ALTER ROLE if they should not", f.roleSets.ChangedAttributes())
	r.AddNote("These roles have BYPASSRLS here, so row-level security will not apply to them", bypassing)
	r.AddNote("These are superusers here but not on the source, so their members and SECURITY DEFINER functions gain rights", promoted)
	r.AddNote("The passwords of these roles are unreadable or MD5 hashes; set them here before the cutover", unknown)
	r.AddNote("These roles become superusers here too", supers)
	r.Notes = append(r.Notes, f.roles.Notes(f.target.Roles)...)
	r.AddNote("These settings of roles or of the database do not apply here, and are left out", skipped)
}

// describeRoleGrants leaves out the roles that do not arrive, or not with CREATEROLE.
func describeRoleGrants(r *report.Report, grants []undumped.Grant, roles []roles.Role) {
	attributes := map[string]string{}
	for _, role := range roles {
		attributes[role.Name] = role.Attributes
	}
	var statements []string
	for _, g := range grants {
		arrives := attributes[g.Role] != "" && !catalog.IsProviderRole(g.Role)
		if arrives && strings.Contains(attributes[g.Admin], " CREATEROLE") {
			statements = append(statements, g.SQL+";")
		}
	}
	if len(statements) > 0 {
		r.Notes = append(r.Notes, "From PostgreSQL 16 on, CREATEROLE manages only the roles on which it has the ADMIN option. To keep that power, run this here as "+
			connect.Superuser+" after the cutover: "+strings.Join(statements, " "))
	}
}

// describeUnchecked names the NOT VALID constraints that an old row can meet after the first copy.
// Replication checks the domain of every column, and a second copy of a table checks every row.
func describeUnchecked(r *report.Report, spec state.Spec, f facts) {
	names := slices.Clone(f.source.UncheckedDomains)
	for route, tables := range f.routes {
		copiedAgain := spec.Offline || route == catalog.CopiedAtCutover
		for _, t := range tables {
			if constraints := f.source.UncheckedTables[t.Name]; constraints != "" && copiedAgain {
				names = append(names, constraints+" on "+t.Name)
			}
		}
	}
	slices.Sort(names)
	r.AddNote("If old rows violate these NOT VALID constraints, a write to their table can stop replication or the cutover. "+
		"Correct the rows on the source and run VALIDATE CONSTRAINT, or drop each constraint until after the cutover", names)
}

func describeRest(r *report.Report, f facts) {
	s := f.source
	if s.LargeObjects > 0 {
		r.Notes = append(r.Notes, fmt.Sprintf("The large objects (%d) are compared, and copied if they have changed, while writes are stopped.", s.LargeObjects))
	}
	if !s.ConfigReadable {
		r.Notes = append(r.Notes, "The source's configuration files are unreadable, so a custom setting in them, "+
			"such as app.tenant, is carried only if the schema or an extension names it. Repeat any other with ALTER DATABASE ... SET on the source.")
	}
	r.AddNote("These materialized views are refreshed at the cutover", s.Matviews)
	if s.Extensions["pg_cron"] != "" {
		r.Notes = append(r.Notes, "The jobs of pg_cron stay paused here until the cutover. Those for other databases stay paused after it.")
	}
	r.AddNote("Extensions create these tables anew, so their rows are not copied", s.ExtensionTables)
	r.AddNote("Privileges on these server settings are left out", s.SettingGrants)
	r.AddNote("Objects in these tablespaces move to the default tablespace", s.Tablespaces)
	r.AddNote("These subscriptions are left out; disable them before the cutover and create them here afterwards", s.Subscriptions)
	r.AddNote("These logical replication slots stay on the source, so their consumers must start again",
		slices.DeleteFunc(slices.Clone(s.Slots), state.IsImportName))
	r.AddNote("A cutover cannot stop superusers; without --allow-superuser it is refused while these are connected", s.SuperuserSessions)
	r.AddNote("These databases of the source are not part of this import", s.OtherDatabases)
}
