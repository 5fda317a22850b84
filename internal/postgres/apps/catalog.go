package apps

import (
	"context"
	"fmt"
	"slices"
)

// Database is an application's database.
type Database struct {
	Name    string `json:"name"`
	OID     int64  `json:"oid"`
	Owner   string `json:"owner"`
	Locale  string `json:"locale"`
	Private bool   `json:"private"` // a role needs a grant to connect
	Bytes   int64  `json:"bytes"`   // 0 in a Catalog that was read without sizes
}

// Role is a role with both of its logins. Postgres's and holdfast's own are left out.
type Role struct {
	Name        string   `json:"name"`
	Login       string   `json:"login"`               // the user name for clients; empty if it cannot log in
	OldLogin    string   `json:"old_login,omitempty"` // works too, until the rotation is finished
	HasPassword bool     `json:"has_password"`        // it can log in with one
	SCRAM       bool     `json:"scram"`
	Kind        string   `json:"kind,omitempty"`    // owner or read-only, if holdfast has created it as such
	ActsAs      string   `json:"acts_as,omitempty"` // the role that its sessions become
	Databases   []string `json:"databases"`         // that it owns or is admitted to by name
	Second      string   `json:"second_login,omitempty"`
}

// Catalog lists the applications' databases and roles by name.
type Catalog struct {
	Databases []Database `json:"databases"`
	Roles     []Role     `json:"roles"`

	server serverFacts
}

type serverFacts struct {
	Major     int      `json:"major"`
	ICU       bool     `json:"icu"` // a database can use it
	SCRAMOnly bool     `json:"scram_only"`
	AllRoles  []string `json:"all_roles"`
	Initial   string   `json:"initial"` // the superuser that initdb created
}

// The rules with the method cert are those of replication.
const serverSQL = `SELECT major, major >= 15 AND EXISTS (SELECT FROM pg_collation WHERE collprovider = 'i') AS icu,
	NOT EXISTS (SELECT FROM pg_hba_file_rules WHERE type <> 'local' AND auth_method NOT IN ('scram-sha-256', 'md5', 'reject', 'cert')) AS scram_only,
	ARRAY(SELECT rolname FROM pg_authid) AS all_roles, pg_get_userbyid(10) AS initial
	FROM (SELECT current_setting('server_version_num')::int / 10000) v (major)`

// databasesSQL reads through jsonb, because the columns differ between major versions.
const databasesSQL = `SELECT datname AS name, d.oid::bigint, pg_get_userbyid(datdba) AS owner,
	coalesce(j->>'datlocale', j->>'daticulocale', j->>'datcollate') AS locale,
	NOT has_database_privilege('public', d.oid, 'CONNECT') AS private, CASE WHEN %t THEN pg_database_size(d.oid) END AS bytes
	FROM pg_database d, to_jsonb(d) j WHERE NOT datistemplate AND datname <> 'postgres' AND datname !~ '^holdfast_(new|import)_' ORDER BY datname`

// SecondLoginsSQL returns the OID of each second login and of its role, and whether it is the newer of the two.
const SecondLoginsSQL = `SELECT DISTINCT member AS login, roleid AS role, description = '` + newerLogin + `' AS newer
	FROM pg_auth_members JOIN pg_shdescription ON (objoid, classoid) = (member, 'pg_authid'::regclass)
	WHERE description IN ('` + newerLogin + `', '` + olderLogin + `')`

const rolesSQL = `WITH seconds AS (` + SecondLoginsSQL + `),
	settings AS (SELECT setrole, split_part(c, '=', 1) AS name, substr(c, strpos(c, '=') + 1) AS value FROM pg_db_role_setting, unnest(setconfig) c WHERE setdatabase = 0)
SELECT r.rolname AS name, l.rolname AS login, s.rolname AS second_login, l.rolpassword LIKE 'SCRAM-%' AS scram,
	CASE WHEN r.rolcanlogin AND s.rolcanlogin THEN CASE WHEN newer THEN r.rolname ELSE s.rolname END END AS old_login,
	r.rolcanlogin AND r.rolpassword IS NOT NULL OR s.rolcanlogin AND s.rolpassword IS NOT NULL AS has_password,
	(SELECT value FROM settings WHERE setrole = r.oid AND name = '` + kindSetting + `') AS kind,
	(SELECT value FROM settings WHERE setrole = r.oid AND name = 'role') AS acts_as,
	ARRAY(SELECT datname FROM pg_database WHERE NOT datistemplate AND datname <> 'postgres' AND (
		datdba = r.oid OR datdba IN (SELECT roleid FROM pg_auth_members WHERE member = r.oid)
		OR r.oid IN (SELECT grantee FROM aclexplode(datacl) WHERE privilege_type = 'CONNECT')) ORDER BY oid) AS databases
FROM pg_authid r LEFT JOIN seconds ON seconds.role = r.oid LEFT JOIN pg_authid s ON s.oid = seconds.login
	LEFT JOIN pg_authid l ON l.oid = CASE WHEN s.rolcanlogin AND (newer OR NOT r.rolcanlogin) THEN s.oid WHEN r.rolcanlogin THEN r.oid END
WHERE r.rolname !~ '^(pg_|holdfast$|holdfast_)' AND r.oid NOT IN (SELECT login FROM seconds) AND (r.oid <> 10 OR r.rolpassword IS NOT NULL OR s.oid IS NOT NULL)
ORDER BY r.rolname`

// Read returns the catalog. The databases' sizes take a look at each of their files.
func (s Server) Read(ctx context.Context, sizes bool) (Catalog, error) {
	type row struct {
		Catalog
		Server serverFacts `json:"server"`
	}
	found, err := rows[row](ctx, s, maintenanceDatabase, `SELECT (SELECT to_jsonb(x) FROM (`+serverSQL+`) x) AS server,
		ARRAY(SELECT to_jsonb(x) FROM (`+fmt.Sprintf(databasesSQL, sizes)+`) x) AS databases, ARRAY(SELECT to_jsonb(x) FROM (`+rolesSQL+`) x) AS roles`)
	if err != nil {
		return Catalog{}, fmt.Errorf("list the databases and roles: %w", err)
	}
	found[0].server = found[0].Server
	return found[0].Catalog, nil
}

// Database finds a database by its name.
func (c Catalog) Database(name string) (Database, bool) {
	if i := slices.IndexFunc(c.Databases, func(d Database) bool { return d.Name == name }); i >= 0 {
		return c.Databases[i], true
	}
	return Database{}, false
}

// Role finds a role by its name. It refuses the name of a second login.
func (c Catalog) Role(name string) (role Role, found bool, err error) {
	for _, r := range c.Roles {
		if r.Name == name {
			return r, true, nil
		}
		if r.Second == name && name != "" {
			return Role{}, false, refuse("%s is a login of the role %s: give that name", name, r.Name)
		}
	}
	return Role{}, false, nil
}

// ExistingRole is Role for one that must exist.
func (c Catalog) ExistingRole(name string) (Role, error) {
	r, found, err := c.Role(name)
	if err == nil && !found {
		err = refuse("there is no application role %q: see `holdfast role list`", name)
	}
	return r, err
}

// Access says how a role connects to a database. An empty name chooses one of the role's.
func (c Catalog) Access(role, database string) Result {
	r, _, _ := c.Role(role)
	switch {
	case database != "":
	case slices.Contains(r.Databases, role):
		database = role
	case len(r.Databases) > 0:
		database = r.Databases[0]
	default:
		database = maintenanceDatabase
	}
	return Result{Database: database, Role: role, Login: r.Login, OldLogin: r.OldLogin, ChannelBinding: r.SCRAM && c.server.SCRAMOnly}
}

// changed is Access after a change. It needs no query, whose failure would hide a new password.
func (c Catalog) changed(role, login, database string) Result {
	r := c.Access(role, database)
	r.Changed, r.Login, r.OldLogin, r.PasswordSet, r.ChannelBinding = true, login, "", true, c.server.SCRAMOnly
	return r
}

// awaitStandbys returns once the standbys have every earlier commit. A repeated change may have
// found one whose wait for them was cancelled.
func (s Server) awaitStandbys(ctx context.Context) error {
	if err := s.transact(ctx, maintenanceDatabase, "ALTER ROLE CURRENT_USER"); err != nil { // only a commit that writes waits
		return fmt.Errorf("wait for the standbys: %w", err)
	}
	return nil
}
