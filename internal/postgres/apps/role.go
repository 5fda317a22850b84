package apps

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// NewRole describes a role to create. Without a database, it is an owner that creates its own.
type NewRole struct {
	Name     string `json:"name"`
	Verifier string `json:"verifier"`
	Database string `json:"database,omitempty"`
	ReadOnly bool   `json:"read_only,omitempty"` // otherwise it acts as the database's owner
}

func (c Catalog) hasRole(name string) bool { return slices.Contains(c.server.AllRoles, name) }

// createLogin returns the statement that creates a role with a password.
func createLogin(name, verifier string) (string, error) {
	if !strings.HasPrefix(verifier, "SCRAM-SHA-256$") {
		return "", errors.New("the request has no SCRAM verifier")
	}
	return "CREATE ROLE " + ident(name) + " LOGIN PASSWORD " + literal(verifier), CheckName(name)
}

func setKind(role, kind string) string {
	return "ALTER ROLE " + ident(role) + " SET " + kindSetting + " = " + literal(kind)
}

func createOwner(name, verifier string) ([]string, error) {
	create, err := createLogin(name, verifier)
	return []string{create, "ALTER ROLE " + ident(name) + " CREATEDB", setKind(name, kindOwner)}, err
}

// CreateRole creates a role that logs in with a password. It runs the statements of also in the same transaction.
func (s Server) CreateRole(ctx context.Context, n NewRole, also ...string) (Result, error) {
	c, err := s.Read(ctx, false)
	if err != nil {
		return Result{}, err
	}
	d, hasDatabase := c.Database(n.Database)
	if !hasDatabase && (n.Database != "" || n.ReadOnly) {
		return Result{}, refuse("there is no application database %q: give --database with a name from `holdfast database list`", n.Database)
	}
	r, exists, err := c.Role(n.Name)
	if err != nil {
		return Result{}, err
	}
	if exists && n.ReadOnly && r.Kind == kindReadOnly {
		defaults, err := column(ctx, s, d.Name, "SELECT privilege_type FROM pg_default_acl, aclexplode(defaclacl) WHERE grantee = "+roleOID(n.Name))
		if err != nil {
			return Result{}, fmt.Errorf("list the default privileges: %w", err)
		}
		if len(defaults) == 0 || !slices.Contains(r.Databases, d.Name) {
			return s.extendReader(ctx, c, n.Name, d)
		}
	}
	if exists {
		return s.keepRole(ctx, c, r, n)
	}
	result := c.changed(n.Name, n.Name, n.Database)
	var statements []string
	switch {
	case n.ReadOnly:
		statements, result.Warnings, err = s.createReader(ctx, n, d)
	case hasDatabase:
		statements, err = s.createMember(ctx, n, d)
	default:
		if statements, err = createOwner(n.Name, n.Verifier); err == nil {
			err = s.prepareTemplate(ctx, c)
		}
	}
	if err != nil {
		return Result{}, err
	}
	if err := s.transact(ctx, result.Database, append(statements, also...)...); err != nil {
		return Result{}, fmt.Errorf("create the role: %w", err)
	}
	return result, nil
}

// extendReader lets a read-only role read a further database, or one that was created again or restored to before its grants.
func (s Server) extendReader(ctx context.Context, c Catalog, role string, d Database) (Result, error) {
	grants, warnings, err := s.grantReading(ctx, role, d)
	if err != nil {
		return Result{}, err
	}
	if err := s.transact(ctx, d.Name, grants...); err != nil {
		return Result{}, fmt.Errorf("grant the privileges: %w", err)
	}
	result := c.Access(role, d.Name)
	result.Changed, result.Warnings = true, warnings
	return result, nil
}

// keepRole answers a repeated request. It refuses one that asks for other rights.
func (s Server) keepRole(ctx context.Context, c Catalog, r Role, n NewRole) (Result, error) {
	otherDatabase := n.Database != "" && !slices.Contains(r.Databases, n.Database)
	if otherDatabase || n.ReadOnly != (r.Kind == kindReadOnly) {
		return Result{}, refuse("the role %s exists with other rights: choose another name, or drop it first", n.Name)
	}
	return c.Access(n.Name, n.Database), s.awaitStandbys(ctx)
}

// createMember returns the statements for a role whose sessions become the owner, so that both own what either creates.
func (s Server) createMember(ctx context.Context, n NewRole, d Database) ([]string, error) {
	super, err := column(ctx, s, maintenanceDatabase, "SELECT rolname FROM pg_authid WHERE rolsuper AND pg_has_role("+roleOID(d.Owner)+", oid, 'MEMBER')")
	if err != nil {
		return nil, err
	}
	if len(super) > 0 {
		return nil, refuse("the database %s belongs to a superuser, whose rights the role would get: give it another owner, or add --read-only", d.Name)
	}
	create, err := createLogin(n.Name, n.Verifier)
	return []string{create, "GRANT " + ident(d.Owner) + " TO " + ident(n.Name), copySettings(d.Owner, n.Name),
		"ALTER ROLE " + ident(n.Name) + " RESET " + kindSetting, "ALTER ROLE " + ident(n.Name) + " SET role = " + literal(d.Owner)}, err
}

// copySettings returns a statement for a role that has none. Copying the rows keeps lists such as search_path as they are quoted.
func copySettings(from, to string) string {
	return "INSERT INTO pg_db_role_setting SELECT setdatabase, " + roleOID(to) + ", setconfig FROM pg_db_role_setting WHERE setrole = " + roleOID(from)
}

// readerSQL returns the grants for the role in x.reader. Default privileges are those of one creator,
// so it names the database's owner, and each ordinary role that owns a table or a schema.
const readerSQL = `SELECT format(pattern, name, reader) FROM x, (
	SELECT nspname, pattern FROM pg_namespace, unnest(ARRAY['GRANT USAGE ON SCHEMA %I TO %I',
		'GRANT SELECT ON ALL TABLES IN SCHEMA %I TO %I', 'GRANT SELECT ON ALL SEQUENCES IN SCHEMA %I TO %I']) pattern
	WHERE nspname !~ '^(pg_|information_schema$)'
	UNION ALL SELECT rolname, 'ALTER DEFAULT PRIVILEGES FOR ROLE %I GRANT ' || what || ' TO %I'
	FROM pg_authid r, unnest(ARRAY['USAGE ON SCHEMAS', 'SELECT ON TABLES', 'SELECT ON SEQUENCES']) what
	WHERE r.oid = (SELECT datdba FROM pg_database WHERE datname = current_database())
		OR r.oid >= 16384 AND NOT rolsuper AND r.oid IN (SELECT relowner FROM pg_class WHERE relpersistence <> 't' UNION SELECT nspowner FROM pg_namespace)) grants (name, pattern)`

// createReader returns the statements for a role that reads one database. They must run in it.
func (s Server) createReader(ctx context.Context, n NewRole, d Database) (statements, warnings []string, err error) {
	create, err := createLogin(n.Name, n.Verifier)
	if err != nil {
		return nil, nil, err
	}
	grants, warnings, err := s.grantReading(ctx, n.Name, d)
	return append([]string{create, setKind(n.Name, kindReadOnly)}, grants...), warnings, err
}

// definersSQL lists the functions through which every role can act as their owner.
const definersSQL = `SELECT p.oid::regprocedure::text FROM pg_proc p WHERE prosecdef AND prorettype <> 'trigger'::regtype AND provolatile = 'v'
	AND has_function_privilege('public', p.oid, 'EXECUTE') AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (p.tableoid, p.oid, 'e')) ORDER BY 1`

func (s Server) grantReading(ctx context.Context, role string, d Database) (statements, warnings []string, err error) {
	definers, err := column(ctx, s, d.Name, definersSQL)
	if err != nil {
		return nil, nil, fmt.Errorf("list the functions: %w", err)
	}
	for _, function := range definers {
		warnings = append(warnings, "every role may write through "+function+", which is SECURITY DEFINER; to end that, run REVOKE EXECUTE ON ROUTINE "+function+" FROM PUBLIC")
	}
	grants, err := column(ctx, s, d.Name, "WITH x (reader) AS (SELECT "+literal(role)+") "+readerSQL)
	if err != nil {
		return nil, nil, fmt.Errorf("list the schemas: %w", err)
	}
	statements = append([]string{"GRANT CONNECT, TEMPORARY ON DATABASE " + ident(d.Name) + " TO " + ident(role)}, grants...)

	// Before PostgreSQL 15, every role may create tables in the schema public.
	writable, err := column(ctx, s, d.Name, "SELECT nspname FROM pg_namespace WHERE nspname = 'public' AND has_schema_privilege('public', oid, 'CREATE')")
	if err != nil || len(writable) == 0 {
		return statements, warnings, err
	}
	others, err := column(ctx, s, d.Name, "SELECT grantee FROM pg_database, aclexplode(datacl) WHERE datname = current_database() AND grantee <> datdba AND privilege_type = 'CONNECT'")
	if !d.Private || len(others) > 0 { // they may rely on it
		return statements, append(warnings, "every role may create tables in the schema public; to end that, run REVOKE CREATE ON SCHEMA public FROM PUBLIC, and grant it to those that need it"), err
	}
	return append(statements, "GRANT ALL ON SCHEMA public TO "+ident(d.Owner), "REVOKE CREATE ON SCHEMA public FROM PUBLIC"), warnings, err
}

// DropRole ends the sessions of a role and drops it, with its privileges and its second login.
// It destroys no data: it refuses a role that owns any.
func (s Server) DropRole(ctx context.Context, name string) (Result, error) {
	c, err := s.Read(ctx, false)
	if err != nil {
		return Result{}, err
	}
	r, exists, err := c.Role(name)
	switch {
	case err != nil:
		return Result{}, err
	case name == c.server.Initial || !exists && c.hasRole(name):
		return Result{}, refuse("the role %s belongs to Postgres or holdfast: see `holdfast role list` for the others", name)
	case !exists:
		return Result{Role: name}, s.awaitStandbys(ctx)
	}
	if i := slices.IndexFunc(c.Roles, func(other Role) bool { return other.ActsAs == name && other.Name != name }); i >= 0 {
		return Result{}, refuse("the role %s acts as %s: drop that one first", c.Roles[i].Name, name)
	}
	logins := slices.DeleteFunc([]string{r.Second, name}, func(login string) bool { return login == "" })
	if _, err := s.privilegedIn(ctx, name, logins); err != nil {
		return Result{}, err
	}
	var quoted []string
	for _, login := range logins {
		quoted = append(quoted, ident(login))
		if err := s.lockOut(ctx, login); err != nil {
			return Result{}, err
		}
	}
	databases, err := s.privilegedIn(ctx, name, logins) // again, now that no session can create anything
	if err != nil {
		return Result{}, err
	}
	for _, database := range append(databases, maintenanceDatabase) {
		if err := s.transact(ctx, database, "DROP OWNED BY "+strings.Join(quoted, ", ")); err != nil {
			return Result{}, fmt.Errorf("revoke the role's privileges in database %s: %w", database, err)
		}
	}
	if err := s.transact(ctx, maintenanceDatabase, "DROP ROLE "+strings.Join(quoted, ", ")); err != nil {
		return Result{}, fmt.Errorf("drop the role: %w", err)
	}
	return Result{Changed: true, Role: name}, nil
}

// privilegedIn returns the databases in which the logins have privileges. It refuses if they own anything.
func (s Server) privilegedIn(ctx context.Context, role string, logins []string) (databases []string, err error) {
	type use struct {
		Database string `json:"database"`
		Owns     bool   `json:"owns"`
	}
	var oids []string
	for _, login := range logins {
		oids = append(oids, roleOID(login))
	}
	uses, err := rows[use](ctx, s, maintenanceDatabase, `SELECT coalesce(datname, 'postgres') AS database,
		bool_or(deptype = 'o' AND classid NOT IN ('pg_default_acl'::regclass, 'pg_user_mapping'::regclass)) AS owns
		FROM pg_shdepend LEFT JOIN pg_database d ON d.oid = CASE classid WHEN 'pg_database'::regclass THEN objid ELSE dbid END
		WHERE refclassid = 'pg_authid'::regclass AND refobjid IN (`+strings.Join(oids, ", ")+`) GROUP BY 1 ORDER BY 1`)
	if err != nil {
		return nil, fmt.Errorf("list the role's objects: %w", err)
	}
	for _, u := range uses {
		if u.Owns {
			return nil, refuse("the role %s owns the database %s or objects in it: drop the database, or run REASSIGN OWNED in it", role, u.Database)
		}
		databases = append(databases, u.Database)
	}
	return databases, nil
}

// lockOut ends a login. NOLOGIN also defeats a password that one of its last sessions sets.
func (s Server) lockOut(ctx context.Context, login string, also ...string) error {
	if err := s.transact(ctx, maintenanceDatabase, append(also, "ALTER ROLE "+ident(login)+" NOLOGIN PASSWORD NULL")...); err != nil {
		return fmt.Errorf("end the login %s: %w", login, err)
	}
	if err := s.EndSessions(ctx, login); err != nil {
		return fmt.Errorf("%s cannot log in any more, but it may still have sessions: %w", login, err)
	}
	return nil
}

// Verifier returns a login's stored password, or "".
func (s Server) Verifier(ctx context.Context, login string) (string, error) {
	return s.SQL(ctx, maintenanceDatabase, "SELECT rolpassword FROM pg_authid WHERE oid = "+roleOID(login))
}
