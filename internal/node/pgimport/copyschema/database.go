// Package copyschema creates the target database and gives it everything but data: roles, settings, objects, owners and privileges.
package copyschema

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/follow"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/roles"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/session"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
)

// CreateDatabase creates an empty database with the source's encoding and locale, which only superusers can enter.
func CreateDatabase(ctx context.Context, source *pgx.Conn, target connect.Server, name string) error {
	d, err := pgsql.Record[catalog.Database](ctx, source, catalog.DatabaseSQL)
	if err != nil {
		return err
	}
	admin, err := target.Connect(ctx, "postgres", nil)
	if err != nil {
		return err
	}
	defer pgsql.Close(admin)
	if err := pgsql.Exec(ctx, admin, createSQL(d, name, target.Major)); err != nil {
		return fmt.Errorf("create the database: %w", err)
	}
	return nil
}

func createSQL(d catalog.Database, name string, targetMajor int) string {
	sql := fmt.Sprintf("CREATE DATABASE %s TEMPLATE template0 CONNECTION LIMIT 0 ENCODING %s LC_COLLATE %s LC_CTYPE %s",
		pgsql.Ident(name), pgsql.Literal(d.Encoding), pgsql.Literal(d.Collate), pgsql.Literal(d.CType))
	switch {
	case d.Provider == "i" && d.Rules != "":
		return sql + " LOCALE_PROVIDER icu ICU_LOCALE " + pgsql.Literal(d.Locale) + " ICU_RULES " + pgsql.Literal(d.Rules)
	case d.Provider == "i":
		return sql + " LOCALE_PROVIDER icu ICU_LOCALE " + pgsql.Literal(d.Locale)
	case d.Provider == "b":
		return sql + " LOCALE_PROVIDER builtin BUILTIN_LOCALE " + pgsql.Literal(d.Locale)
	case targetMajor >= 15:
		return sql + " LOCALE_PROVIDER libc"
	}
	return sql
}

// databaseRightsSQL returns a query for statements that give database $1 the owner of the current one, and these privileges.
func databaseRightsSQL(acl string) string {
	return `SELECT format('ALTER DATABASE %I OWNER TO %I', $1::text, pg_get_userbyid(datdba)) || ` +
		catalog.GrantsSQL("'DATABASE ' || quote_ident($1::text)", "datdba", acl) +
		` FROM pg_database, coalesce(datacl, acldefault('d', datdba)) present (acl) WHERE datname = current_database()`
}

// privateSQL is the list of privileges of a database that does not admit every role. What PUBLIC had
// goes to the roles in rolesSetting, and CONNECT only to those in loginsSetting.
const privateSQL = `CASE WHEN NOT has_database_privilege('public', current_database(), 'CONNECT') THEN acl ELSE ARRAY(
	SELECT makeaclitem(holder, giver, right_name, bool_or(may_grant)) FROM (
		SELECT grantee, grantor, privilege_type, is_grantable FROM aclexplode(acl) WHERE grantee <> 0
		UNION ALL SELECT r.oid, datdba, privilege_type, false FROM aclexplode(acl), pg_roles r WHERE grantee = 0
			AND rolname = ANY (current_setting(CASE privilege_type WHEN 'CONNECT' THEN '` + loginsSetting + `' ELSE '` + rolesSetting + `' END)::name[])
	) x (holder, giver, right_name, may_grant) GROUP BY holder, giver, right_name) END`

const (
	rolesSetting  = "holdfast.imported_roles"
	loginsSetting = "holdfast.imported_logins"
)

// nameImportedRoles sets rolesSetting and loginsSetting on the source. It leaves out a role that is not on the target yet.
func nameImportedRoles(ctx context.Context, p connect.Pair) error {
	carried, _, err := roles.ReadCarried(ctx, p.Source)
	if err != nil {
		return err
	}
	existing, err := pgsql.Column[string](ctx, p.Target, "SELECT rolname::text FROM pg_roles")
	if err != nil {
		return fmt.Errorf("list this cluster's roles: %w", err)
	}
	var all, logins []string
	for _, r := range carried.Roles {
		if !slices.Contains(existing, r.Name) {
			continue
		}
		all = append(all, r.Name)
		if r.Login {
			logins = append(logins, r.Name)
		}
	}
	return pgsql.Exec(ctx, p.Source, pgsql.SetListSQL(rolesSetting, all), pgsql.SetListSQL(loginsSetting, logins))
}

// planDatabaseRights returns nothing if the target has the source's owner, and its privileges as privateSQL changes them.
func planDatabaseRights(ctx context.Context, p connect.Pair, name string) ([]string, error) {
	if err := nameImportedRoles(ctx, p); err != nil {
		return nil, err
	}
	want, err1 := pgsql.Value[[]string](ctx, p.Source, databaseRightsSQL(privateSQL), name)
	have, err2 := pgsql.Value[[]string](ctx, p.Target, databaseRightsSQL("acl"), name)
	if err := cmp.Or(err1, err2); err != nil || slices.Equal(want, have) {
		return nil, err
	}
	revokes, err := pgsql.Column[string](ctx, p.Target, `SELECT DISTINCT format('REVOKE ALL ON DATABASE %I FROM %I CASCADE', datname, pg_get_userbyid(grantee))
		FROM pg_database, aclexplode(nullif(datacl, '{}')) WHERE datname = current_database() AND grantee NOT IN (0, datdba)`)
	return append(revokes, want...), err
}

// SyncDatabaseRights precedes the restore, because the owner has the rights of pg_database_owner.
// An owner can lift the connection limit, so this also closes the copy again.
func SyncDatabaseRights(ctx context.Context, p connect.Pair, name string) error {
	statements, err1 := planDatabaseRights(ctx, p, name)
	closing, err2 := pgsql.Column[string](ctx, p.Target, `SELECT format('ALTER DATABASE %I CONNECTION LIMIT 0', datname) FROM pg_database
		WHERE datname = current_database() AND datconnlimit <> 0`)
	statements = append(statements, closing...)
	if err := cmp.Or(err1, err2); err != nil || len(statements) == 0 {
		return err
	}
	// The commit that ends the phase waits for the standbys.
	return report.AsRefusal("copy the database's owner and privileges",
		pgsql.Exec(ctx, p.Target, "SET LOCAL synchronous_commit = off; "+strings.Join(statements, "; ")))
}

// OpenStatements give the target the source's owner, privileges, comment and connection limit.
func OpenStatements(ctx context.Context, p connect.Pair, name string, f state.Fence) ([]string, error) {
	statements, err1 := planDatabaseRights(ctx, p, name)
	comment, err2 := pgsql.Value[string](ctx, p.Source, `SELECT format('COMMENT ON DATABASE %I IS %L', $1::text, shobj_description(oid, 'pg_database'))
		FROM pg_database WHERE datname = current_database()`, name)
	// Users may have closed the source in the same way themselves.
	open := state.Fence{ConnectionLimit: cmp.Or(f.ConnectionLimit, -1)}
	return slices.Concat(statements, []string{comment, alterOwnSessions(name) + " RESET ALL"}, open.ReopenStatements(name)), cmp.Or(err1, err2)
}

// ExistingDatabase is the database that has the target's name.
type ExistingDatabase struct {
	OID   uint32
	Empty bool
}

// FindExisting returns a zero OID if the name is free.
func FindExisting(ctx context.Context, h *connect.Member, admin *pgx.Conn, name string) (o ExistingDatabase, err error) {
	oids, err := pgsql.Column[uint32](ctx, admin, "SELECT oid FROM pg_database WHERE datname = $1", name)
	if err != nil || len(oids) == 0 {
		return o, err
	}
	c, err := h.Connect(ctx, name, nil)
	if err != nil {
		return o, err
	}
	defer pgsql.Close(c)
	objects, err := catalog.ReadSchema(ctx, c, "")
	if err != nil {
		return o, err
	}
	delete(objects, `schema "public"`)
	delete(objects, `extension "plpgsql"`)
	if err := omitTemplateExtensions(ctx, h, objects); err != nil {
		return o, err
	}
	noLargeObjects, err := pgsql.Value[bool](ctx, c, "SELECT NOT EXISTS (SELECT FROM pg_largeobject_metadata)")
	return ExistingDatabase{oids[0], len(objects) == 0 && noLargeObjects}, err
}

// omitTemplateExtensions deletes the extensions that every new database starts with.
func omitTemplateExtensions(ctx context.Context, h *connect.Member, objects catalog.Schema) error {
	for name := range objects {
		if !strings.HasPrefix(name, "extension ") {
			return nil // the database is not empty anyway
		}
	}
	if len(objects) == 0 {
		return nil
	}
	c, err := h.Connect(ctx, "template1", nil)
	if err != nil {
		return err
	}
	defer pgsql.Close(c)
	template, err := catalog.ReadSchema(ctx, c, "")
	for name := range template {
		delete(objects, name)
	}
	return err
}

// renameDatabases runs ALTER DATABASE RENAME with a change of state. It ends the sessions that the statements wait for.
func renameDatabases(ctx context.Context, s *session.Session, admin *pgx.Conn, oids []uint32, change func(*state.State), statements ...string) error {
	done := make(chan struct{})
	var evictor sync.WaitGroup
	evictor.Go(func() {
		for {
			_, _ = admin.Exec(ctx, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datid = ANY ($1::oid[])", oids)
			select {
			case <-done:
				return
			case <-time.After(50 * time.Millisecond):
			}
		}
	})
	defer evictor.Wait()
	defer close(done)
	return s.Store.Update(ctx, change, statements...)
}

func renameSQL(from, to string) string {
	return "ALTER DATABASE " + pgsql.Ident(from) + " RENAME TO " + pgsql.Ident(to)
}

// PlaceDatabase gives the copy its final name. An empty database of that name is kept until the end.
func PlaceDatabase(ctx context.Context, s *session.Session) error {
	st := s.Store.State()
	if st.PlacedOID != 0 {
		return nil
	}
	admin, err := s.Member.Connect(ctx, "postgres", nil)
	if err != nil {
		return err
	}
	defer pgsql.Close(admin)
	old, err := FindExisting(ctx, s.Member, admin, st.Database)
	if err != nil {
		return err
	}
	if old.OID != 0 && !old.Empty {
		return fmt.Errorf("database %s of this cluster is no longer empty: drop or rename it", st.Database)
	}
	oid, err := pgsql.Value[uint32](ctx, admin, "SELECT oid FROM pg_database WHERE datname = $1", st.Name())
	if errors.Is(err, pgx.ErrNoRows) {
		return &state.RestartError{Reason: "the copy was dropped"}
	} else if err != nil {
		return err
	}
	statements := []string{renameSQL(st.Name(), st.Database)}
	if old.OID != 0 {
		statements = slices.Insert(statements, 0, renameSQL(st.Database, st.ReplacedName()))
	}
	return renameDatabases(ctx, s, admin, []uint32{oid, old.OID}, func(st *state.State) { st.PlacedOID, st.ReplacedOID = oid, old.OID }, statements...)
}

func databaseName(ctx context.Context, c *pgx.Conn, oid uint32) (string, error) {
	return pgsql.Value[string](ctx, c, "SELECT coalesce((SELECT datname::text FROM pg_database WHERE oid = $1), '')", oid)
}

// DropCopy drops the copy and gives the replaced database its name back.
func DropCopy(ctx context.Context, s *session.Session) error {
	st := s.Store.State()
	admin, err := s.Member.Connect(ctx, "postgres", nil)
	if err != nil {
		return err
	}
	defer pgsql.Close(admin)
	if st.PlacedOID != 0 {
		placed, err1 := databaseName(ctx, admin, st.PlacedOID)
		replaced, err2 := databaseName(ctx, admin, st.ReplacedOID)
		if err := cmp.Or(err1, err2); err != nil {
			return err
		}
		if err := follow.Unsubscribe(ctx, s); err != nil {
			return err
		}
		var statements []string
		if placed != "" {
			statements = append(statements, renameSQL(placed, st.Name()))
		}
		if placed == st.Database && replaced == st.ReplacedName() {
			statements = append(statements, renameSQL(replaced, st.Database))
		}
		forget := func(st *state.State) { st.PlacedOID, st.ReplacedOID = 0, 0 }
		if err := renameDatabases(ctx, s, admin, []uint32{st.PlacedOID, st.ReplacedOID}, forget, statements...); err != nil {
			return err
		}
	}
	return pgsql.Exec(ctx, admin, "DROP DATABASE IF EXISTS "+pgsql.Ident(st.Name())+" WITH (FORCE)")
}
