package check

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/conninfo"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/copyschema"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/cutover"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/roles"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/settings"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/transfer"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/undumped"
)

// facts is everything that judge needs. Gathering them changes nothing.
type facts struct {
	connectErr, replicationErr, elsewhereErr error

	identity          string
	source            sourceFacts
	database          catalog.Database
	routes            map[catalog.Route][]catalog.Table
	roles             roles.Carried
	libraries         []string
	passwordsReadable bool
	undumped          []undumped.Change
	roleGrants        []undumped.Grant
	hazards           hazards

	self         string
	target       targetFacts
	features     features
	roleSets     roles.Sets
	existing     copyschema.ExistingDatabase
	settingNames settings.Names
	members      map[string]MemberFacts
}

// sourceFacts is the row of sourceFactsSQL: each field gets the column of its name in lower case. Names are quoted.
type sourceFacts struct {
	Version, ConnectionLimit, FreeSlots, FreeSenders               int
	Bytes, LargeObjects                                            int64
	User, Database                                                 string
	WALLevel, SynchronousNames, SlotCap                            string
	Standby, OwnsDatabase, CanCreate, MayReplicate, HasRowSecurity bool
	ConfigReadable                                                 bool

	Unstoppable, RowSecurity, LargeObjectOwners []string
	Unowned, Unreadable                         map[string]string // owners by table
	UncheckedTables                             map[string]string // the NOT VALID constraints by table
	Groups                                      []string          // providers' roles that stand for REPLICATION
	Schemas                                     []string          // not quoted
	Extensions                                  map[string]string // versions by name
	Collations, Settings                        []string

	Matviews, Tablespaces, Subscriptions, Slots, Forbidden, OtherDatabases []string
	ExtensionTables, SettingGrants, UncheckedDomains                       []string
	SuperuserSessions, Prepared                                            []string
}

const sourceFactsSQL = `SELECT current_setting('server_version_num')::int AS version, quote_ident(current_user) AS user, quote_ident(datname) AS database,
	pg_database_size(d.oid) AS bytes, pg_is_in_recovery() AS standby, pg_has_role(datdba, 'USAGE') AS ownsdatabase, ` +
	`has_database_privilege(d.oid, 'CREATE') AS cancreate,
	current_setting('wal_level') AS wallevel, current_setting('synchronous_standby_names') AS synchronousnames, ` +
	`current_setting('max_slot_wal_keep_size', true) AS slotcap,
	CASE WHEN me.rolsuper THEN -1 ELSE coalesce(least(nullif(datconnlimit, -1), nullif(me.rolconnlimit, -1)), -1) END AS connectionlimit,
	current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots) AS freeslots,
	current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication) AS freesenders,
	ARRAY(SELECT quote_ident(rolname) FROM pg_roles r WHERE rolcanlogin AND NOT rolsuper AND has_database_privilege(r.oid, d.oid, 'CONNECT')
		AND NOT pg_has_role(r.oid, 'USAGE') AND NOT pg_has_role('pg_signal_backend', 'USAGE') ORDER BY 1) AS unstoppable,
	(SELECT json_object_agg(` + catalog.RelationNameSQL +
	`, quote_ident(pg_get_userbyid(CASE WHEN has_table_privilege(c.oid, 'SELECT') THEN nspowner ELSE relowner END)))
		FROM ` + catalog.UserRelationsSQL + ` WHERE relkind IN ('r', 'p', 'S') AND ` + catalog.HasUserDataSQL + `
		AND NOT (has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(n.oid, 'USAGE'))) AS unreadable,
	me.rolsuper OR me.rolreplication OR EXISTS (SELECT FROM pg_roles WHERE rolname = 'rds_replication' AND pg_has_role(oid, 'USAGE')) AS mayreplicate,
	EXISTS (SELECT FROM ` + catalog.UserRelationsSQL + ` WHERE relrowsecurity) AS hasrowsecurity,
	ARRAY(SELECT quote_ident(rolname) FROM pg_roles WHERE rolname = 'rds_replication') AS groups, ARRAY(SELECT nspname FROM pg_namespace) AS schemas,
	ARRAY(SELECT ` + catalog.RelationNameSQL + ` FROM ` + catalog.UserRelationsSQL + ` WHERE relkind = 'r' AND relrowsecurity AND ` + catalog.HasUserDataSQL + `
		AND NOT (me.rolsuper OR me.rolbypassrls OR pg_has_role(relowner, 'USAGE') AND NOT relforcerowsecurity) ORDER BY 1) AS rowsecurity,
	(SELECT json_object_agg(` + catalog.RelationNameSQL + `, quote_ident(pg_get_userbyid(relowner))) FROM ` + catalog.UserRelationsSQL + `
		WHERE relkind = 'r' AND NOT pg_has_role(relowner, 'USAGE')) AS unowned,
	(SELECT count(*) FROM pg_largeobject_metadata) AS largeobjects,
	ARRAY(SELECT DISTINCT quote_ident(pg_get_userbyid(lomowner)) FROM pg_largeobject_metadata WHERE NOT pg_has_role(lomowner, 'USAGE')
		AND NOT current_setting('lo_compat_privileges')::bool AND NOT EXISTS (SELECT FROM aclexplode(nullif(lomacl, '{}'))
			WHERE privilege_type = 'SELECT' AND CASE grantee WHEN 0 THEN true ELSE pg_has_role(grantee, 'USAGE') END)) AS largeobjectowners,
	(SELECT json_object_agg(extname, extversion) FROM pg_extension e WHERE NOT ` + catalog.ExcludedExtensionSQL + `) AS extensions,
	ARRAY(SELECT collname FROM pg_collation WHERE collnamespace = 'pg_catalog'::regnamespace
		AND oid IN (SELECT attcollation FROM pg_attribute UNION SELECT typcollation FROM pg_type UNION SELECT refobjid FROM pg_depend
			WHERE refclassid = 'pg_collation'::regclass AND objid >= 16384)) AS collations,
	ARRAY(SELECT unnest(setconfig) FROM pg_db_role_setting WHERE setdatabase IN (0, d.oid)) AS settings,
	ARRAY(SELECT ` + catalog.RelationNameSQL + ` FROM ` + catalog.UserRelationsSQL + ` WHERE relkind = 'm' ORDER BY 1) AS matviews,
	ARRAY(SELECT ` + catalog.RelationNameSQL + ` FROM ` + catalog.UserRelationsSQL + ` WHERE relkind = 'r' AND NOT ` +
	catalog.HasUserDataSQL + ` ORDER BY 1) AS extensiontables,
	ARRAY(SELECT format('%I on %s', conname, contypid::regtype) FROM pg_constraint JOIN pg_namespace n ON n.oid = connamespace
		WHERE contypid <> 0 AND NOT convalidated AND NOT ` + catalog.ExcludedSQL + ` ORDER BY 1) AS uncheckeddomains,
	(SELECT json_object_agg(` + catalog.RelationNameSQL + `, names) FROM ` + catalog.UserRelationsSQL +
	` JOIN (SELECT conrelid, string_agg(quote_ident(conname), ' and ' ORDER BY conname) AS names
		FROM pg_constraint WHERE contype IN ('c', 'n') AND NOT convalidated GROUP BY 1) k ON conrelid = c.oid) AS uncheckedtables,
	ARRAY(SELECT quote_ident(spcname) FROM pg_tablespace WHERE spcname !~ '^pg_' AND oid IN (SELECT reltablespace ` +
	`FROM pg_class UNION SELECT dattablespace) ORDER BY 1) AS tablespaces,
	ARRAY(` + cutover.SubscriptionsSQL + ` ORDER BY 1) AS subscriptions,
	ARRAY(SELECT slot_name FROM pg_replication_slots WHERE database = datname ORDER BY 1) AS slots,
	ARRAY(SELECT oid::regprocedure FROM pg_proc WHERE proname IN ('pg_terminate_backend', 'pg_logical_emit_message') AND oid < 16384
		AND 'bytea'::regtype <> ALL (proargtypes) AND NOT has_function_privilege(oid, 'EXECUTE')) AS forbidden,
	ARRAY(SELECT quote_ident(o.datname) FROM pg_database o WHERE NOT o.datistemplate AND o.datname NOT IN ('postgres', d.datname) ORDER BY 1) AS otherdatabases,
	` + cutover.SuperuserSessionsSQL + ` AS superusersessions, ` + cutover.PreparedSQL + ` AS prepared, ` + settings.ConfigReadableSQL + ` AS configreadable
FROM pg_database d, pg_roles me WHERE datname = current_database() AND me.rolname = current_user`

type targetFacts struct {
	Major, FreeWorkers           int
	Roles, Superusers, Bypassers []string
	Extensions                   map[string]string // default versions by name
}

const targetFactsSQL = `SELECT ` + pgsql.MajorSQL +
	` AS major, ARRAY(SELECT rolname FROM pg_roles) AS roles, ARRAY(SELECT rolname FROM pg_roles WHERE rolsuper) AS superusers,
	ARRAY(SELECT rolname FROM pg_roles WHERE rolbypassrls AND NOT rolsuper) AS bypassers,
	current_setting('max_logical_replication_workers')::int - (SELECT count(*) FROM pg_subscription WHERE subenabled) AS freeworkers,
	(SELECT json_object_agg(name, default_version) FROM pg_available_extensions) AS extensions`

func gather(ctx context.Context, h *connect.Member, src *connect.Source, spec state.Spec, probe Prober) (f facts, err error) {
	f.self = h.Self
	admin, err := h.Connect(ctx, "postgres", nil)
	if err != nil {
		return f, err
	}
	defer pgsql.Close(admin)
	if f.target, err = pgsql.Record[targetFacts](ctx, admin, targetFactsSQL); err != nil {
		return f, err
	}
	if f.features, err = pgsql.Record[features](ctx, admin, featuresSQL); err != nil {
		return f, err
	}
	if f.settingNames, err = settings.ReadNames(ctx, admin); err != nil {
		return f, err
	}
	if spec.Database != "template0" { // it admits nobody
		if f.existing, err = copyschema.FindExisting(ctx, h, admin, spec.Database); err != nil {
			return f, err
		}
	}
	if err := f.readSource(ctx, src, spec); err != nil {
		return f, fmt.Errorf("examine the source: %w", err)
	}
	if f.roleSets, err = roles.ReadSets(ctx, admin, f.roles.Roles, nil); err != nil {
		return f, err
	}
	if f.connectErr == nil {
		f.members = probe(ctx, Needs{Source: spec.Source, Extensions: slices.Sorted(maps.Keys(f.source.Extensions)),
			Locales:    slices.Compact([]string{f.database.Collate, f.database.CType}),
			Collations: f.source.Collations, ICU: f.database.Provider == "i", Libraries: f.libraries})
	}
	return f, nil
}

func (f *facts) readSource(ctx context.Context, src *connect.Source, spec state.Spec) (err error) {
	var c, other *pgx.Conn
	c, f.connectErr = src.Connect(ctx)
	if c == nil {
		return nil
	}
	defer pgsql.Close(c)
	defer func() {
		if o, found := transfer.ExplainNames(ctx, c, err); found {
			err = &report.ObstacleError{Obstacle: o}
		}
	}()
	f.source.Version, err = pgsql.Value[int](ctx, c, "SELECT current_setting('server_version_num')::int")
	if err != nil || f.source.Version/10000 < minSourceMajor {
		return err
	}
	if f.source, err = pgsql.Record[sourceFacts](ctx, c, sourceFactsSQL); err != nil {
		return err
	}
	if f.source.Version >= 150000 {
		if f.source.SettingGrants, err = pgsql.Column[string](ctx, c, "SELECT parname FROM pg_parameter_acl ORDER BY 1"); err != nil {
			return err
		}
	}
	if f.identity, err = connect.ReadIdentity(ctx, c, src.Database()); err != nil {
		return err
	}
	if f.database, err = pgsql.Record[catalog.Database](ctx, c, catalog.DatabaseSQL); err != nil {
		return err
	}
	if f.roles, f.passwordsReadable, err = roles.ReadCarried(ctx, c); err != nil {
		return err
	}
	if f.libraries, err = readLibraries(ctx, c, f.roles.Roles); err != nil {
		return err
	}
	if f.undumped, err = copyschema.FindUndumped(ctx, c); err != nil {
		return err
	}
	if f.roleGrants, err = undumped.RoleGrants(ctx, c, f.target.Major); err != nil {
		return err
	}
	if f.hazards, err = readHazards(ctx, c, spec); err != nil {
		return err
	}
	tables, err := catalog.ListTables(ctx, c, "")
	if err != nil {
		return err
	}
	if f.routes, err = catalog.RouteTables(ctx, c, tables); err != nil {
		return err
	}
	other, f.elsewhereErr = src.ConnectElsewhere(ctx)
	pgsql.Close(other)
	if !spec.Offline {
		other, f.replicationErr = src.ConnectReplication(ctx)
		pgsql.Close(other)
	}
	return nil
}

// Needs is what a database requires of every member, since each may become the primary.
type Needs struct {
	Source     conninfo.Info `json:"source"`
	Extensions []string      `json:"extensions"`
	Locales    []string      `json:"locales"`
	Collations []string      `json:"collations"`
	ICU        bool          `json:"icu"`
	Libraries  []string      `json:"libraries,omitempty"`
}

// MemberFacts is one member's answer to Needs.
type MemberFacts struct {
	Missing     []string `json:"missing,omitempty"`
	FreeBytes   int64    `json:"free_bytes"`
	SourceError string   `json:"source_error,omitempty"`
	Error       string   `json:"error,omitempty"`
}

// ProbeMember reports what this member lacks, and whether it reaches the source.
func ProbeMember(ctx context.Context, h *connect.Member, needs Needs) (m MemberFacts) {
	var err error
	if m.Missing, err = findMissing(ctx, h, needs); err != nil {
		return MemberFacts{Error: err.Error()}
	}
	var fs unix.Statfs_t
	if err := unix.Statfs(h.DataDir, &fs); err != nil {
		return MemberFacts{Error: err.Error()}
	}
	m.FreeBytes = int64(fs.Bavail) * fs.Bsize
	src, err := h.OpenSource(ctx, needs.Source, "holdfast_import_check")
	if err != nil {
		return MemberFacts{Error: err.Error()}
	}
	defer src.Close()
	c, err := src.Connect(ctx)
	pgsql.Close(c)
	if err != nil {
		m.SourceError = err.Error()
	}
	return m
}

// readLibraries returns the libraries of the user's C functions, and those that logins preload.
func readLibraries(ctx context.Context, source *pgx.Conn, carried []roles.Role) ([]string, error) {
	libraries, err := pgsql.Column[string](ctx, source, `SELECT DISTINCT probin FROM pg_proc c JOIN pg_namespace n ON n.oid = pronamespace
		WHERE c.oid >= 16384 AND probin IS NOT NULL AND NOT `+catalog.ExcludedSQL+
		` AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = c.tableoid AND objid = c.oid AND deptype = 'e')`)
	if err != nil {
		return nil, err
	}
	logins, err := roles.ListLogins(ctx, source, carried)
	if err != nil {
		return nil, err
	}
	assignments, err := pgsql.Column[string](ctx, source,
		`SELECT unnest(setconfig) FROM pg_db_role_setting s LEFT JOIN pg_roles r ON r.oid = setrole, pg_database d
		WHERE datname = current_database() AND setdatabase IN (0, d.oid) AND (setrole = 0 OR rolname = ANY ($1::text[]))`, logins)
	for _, setting := range assignments {
		if items, ok := strings.CutPrefix(setting, "session_preload_libraries="); ok {
			libraries = append(libraries, settings.SplitList(items)...)
		}
	}
	slices.Sort(libraries)
	return slices.DeleteFunc(slices.Compact(libraries), func(name string) bool { return name == "" }), err
}

func findMissing(ctx context.Context, h *connect.Member, needs Needs) ([]string, error) {
	c, err := h.Connect(ctx, "postgres", nil)
	if err != nil {
		return nil, err
	}
	defer pgsql.Close(c)
	missing, err := pgsql.Column[string](ctx, c, `SELECT 'extension ' || e FROM unnest($1::text[]) e WHERE e NOT IN (SELECT name FROM pg_available_extensions)
		UNION ALL SELECT 'collation ' || c FROM unnest($2::text[]) c WHERE c NOT IN (SELECT collname FROM pg_collation)
		UNION ALL SELECT 'ICU support' WHERE $3 AND NOT EXISTS (SELECT FROM pg_collation WHERE collprovider = 'i')`, needs.Extensions, needs.Collations, needs.ICU)
	if err != nil {
		return nil, err
	}
	for _, locale := range needs.Locales { // this asks the C library, as CREATE DATABASE does
		if err := pgsql.Exec(ctx, c, "SET lc_time = "+pgsql.Literal(locale)); pgsql.RefusedByServer(err) {
			missing = append(missing, "locale "+locale)
		} else if err != nil {
			return nil, err
		}
	}
	for _, library := range needs.Libraries {
		if err := pgsql.Exec(ctx, c, "LOAD "+pgsql.Literal(library)); pgsession.SQLState(err) == pgsql.UndefinedFile {
			missing = append(missing, "library "+library)
		} else if c.IsClosed() {
			return nil, err
		}
	}
	for _, program := range []string{"pg_dump", "pg_restore"} {
		if _, err := os.Stat(filepath.Join(h.BinDir, program)); err != nil {
			missing = append(missing, "program "+program)
		}
	}
	return missing, nil
}
