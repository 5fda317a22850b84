package apps

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
)

// NewDatabase describes a database to create.
type NewDatabase struct {
	Name     string `json:"name"`
	Owner    string `json:"owner,omitempty"`    // default: Name
	Verifier string `json:"verifier,omitempty"` // of the owner's password, if that role is created too
	Locale   string `json:"locale,omitempty"`   // default: DefaultLocale
}

// Check returns what is wrong with the request, without a look at the server.
func (d NewDatabase) Check() error {
	if d.Locale != "" && languageTag(d.Locale) == "" {
		return badLocale(d.Locale)
	}
	return checkName(d.Name, reservedDatabase)
}

// CloseSQL returns the statements that make private the databases that applications have created,
// because Postgres copies no privileges from a template. PUBLIC starts with CONNECT and TEMPORARY,
// and loses both. So a later GRANT CONNECT or GRANT ALL is recognized as a DBA's choice, and stays.
const CloseSQL = `SELECT fix FROM pg_database d, LATERAL (VALUES (1, format('REVOKE ALL ON DATABASE %I FROM PUBLIC', datname)),
		(2, format('SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datid = %s AND NOT has_database_privilege(usesysid, datid, ''CONNECT'')', d.oid))) x (step, fix)
	WHERE (datacl IS NULL OR ARRAY(SELECT privilege_type FROM aclexplode(datacl) WHERE grantee = 0 ORDER BY 1) = '{CONNECT,TEMPORARY}')
		AND datconnlimit <> -2 AND datname <> 'postgres' AND datdba IN (
		SELECT setrole FROM pg_db_role_setting WHERE setdatabase = 0 AND '` + kindSetting + `=` + kindOwner + `' = ANY (setconfig)) ORDER BY d.oid, step`

// CreateDatabase creates a private database, and its owner if that is missing.
func (s Server) CreateDatabase(ctx context.Context, d NewDatabase) (Result, error) {
	c, err := s.Read(ctx, false)
	if err != nil {
		return Result{}, err
	}
	if existing, exists := c.Database(d.Name); exists {
		return s.keepDatabase(ctx, c, existing, d)
	}
	owner := cmp.Or(d.Owner, d.Name)
	if err := d.Check(); err != nil {
		return Result{}, err
	}
	r, hasOwner, err := c.Role(owner)
	if err != nil {
		return Result{}, err
	}
	if r.Kind == kindReadOnly || r.ActsAs != "" {
		return Result{}, refuse("the role %s only uses another role's database: choose an owner with --owner", owner)
	}
	result, statements := c.Access(owner, d.Name), []string{}
	if !c.hasRole(owner) {
		if statements, err = createOwner(owner, d.Verifier); err != nil {
			return Result{}, err
		}
		result = c.changed(owner, owner, d.Name)
	}
	if hasOwner && r.Login == "" {
		result.Warnings = append(result.Warnings, "the role "+owner+" cannot log in")
	}
	staged, err := s.stageDatabase(ctx, c, d)
	if err != nil {
		return Result{}, err
	}
	statements = append(statements, "ALTER DATABASE "+ident(staged)+" OWNER TO "+ident(owner), "ALTER DATABASE "+ident(staged)+" RENAME TO "+ident(d.Name))
	if err := s.transact(ctx, maintenanceDatabase, statements...); err != nil {
		return Result{}, s.discard(ctx, staged, fmt.Errorf("create the database: %w", err))
	}
	result.Changed = true
	return result, nil
}

// keepDatabase answers a repeated request, and brings back the extensions that the database has lost. It refuses one that asks for something else.
func (s Server) keepDatabase(ctx context.Context, c Catalog, existing Database, d NewDatabase) (Result, error) {
	if d.Owner != "" && d.Owner != existing.Owner {
		return Result{}, refuse("the database %s exists and belongs to %s: choose another name", d.Name, existing.Owner)
	}
	if d.Locale != "" && !sameLocale(d.Locale, existing.Locale) {
		return Result{}, refuse("the database %s exists with the locale %s, which cannot change: choose another name, and copy the data with pg_dump", d.Name, existing.Locale)
	}
	result := c.Access(existing.Owner, d.Name)
	if !existing.Private {
		result.Warnings = append(result.Warnings, "every role may connect to this database; to end that, run REVOKE ALL ON DATABASE "+ident(d.Name)+" FROM PUBLIC")
	}
	created, warnings, err := s.CopyExtensions(ctx, existing)
	if err != nil {
		return Result{}, err
	}
	result.Changed, result.Extensions, result.Warnings = len(created) > 0, created, append(result.Warnings, warnings...)
	return result, s.awaitStandbys(ctx)
}

// AdoptDatabase gives an imported database the extensions of a new one. If its owner is among
// newRoles, it marks that role as an owner, so that its later databases are private too.
func (s Server) AdoptDatabase(ctx context.Context, name string, newRoles []string) (warnings []string, err error) {
	c, err := s.Read(ctx, false)
	if err != nil {
		return nil, err
	}
	d, exists := c.Database(name)
	if !exists {
		return nil, nil
	}
	if slices.Contains(newRoles, d.Owner) {
		if err := s.transact(ctx, maintenanceDatabase, setKind(d.Owner, kindOwner)); err != nil {
			return nil, fmt.Errorf("mark the database's owner: %w", err)
		}
	}
	_, warnings, err = s.CopyExtensions(ctx, d)
	return warnings, err
}

// stageDatabase builds the database under another name, so that an interruption leaves no half-made one.
// It copies template0, which no session can block, and adds the extensions of template1.
func (s Server) stageDatabase(ctx context.Context, c Catalog, d NewDatabase) (name string, err error) {
	l, err := s.findLocale(ctx, c, cmp.Or(d.Locale, DefaultLocale))
	if err != nil {
		return "", err
	}
	if err := s.prepareTemplate(ctx, c); err != nil {
		return "", err
	}
	extensions, err := s.templateExtensions(ctx)
	if err != nil {
		return "", err
	}
	name = fmt.Sprintf("holdfast_new_%.8x", sha256.Sum256([]byte(d.Name)))
	for _, sql := range []string{
		"DROP DATABASE IF EXISTS " + ident(name) + " WITH (FORCE)",
		"CREATE DATABASE " + ident(name) + " TEMPLATE template0 ENCODING 'UTF8' CONNECTION LIMIT 0 " + l.options(c.server.Major),
	} {
		if _, err := s.SQL(ctx, maintenanceDatabase, sql); err != nil {
			return "", fmt.Errorf("create the database: %w", err)
		}
	}
	statements := []string{"REVOKE ALL ON DATABASE " + ident(name) + " FROM PUBLIC", "ALTER DATABASE " + ident(name) + " CONNECTION LIMIT -1"}
	if err := s.transact(ctx, name, append(statements, createExtensions(extensions...)...)...); err != nil {
		return "", s.discard(ctx, name, fmt.Errorf("create the extensions of template1 in the new database: %w", err))
	}
	return name, nil
}

// discard drops a staged database after a failure. If it cannot, the next attempt does.
func (s Server) discard(ctx context.Context, staged string, failure error) error {
	_, _ = s.SQL(ctx, maintenanceDatabase, "DROP DATABASE IF EXISTS "+ident(staged)+" WITH (FORCE)")
	return failure
}

// DropDatabase ends the database's sessions and drops it. oid is that of the database that the user has agreed to lose.
func (s Server) DropDatabase(ctx context.Context, name string, oid int64) (Result, error) {
	c, err := s.Read(ctx, false)
	if err != nil {
		return Result{}, err
	}
	d, exists := c.Database(name)
	switch {
	case !exists:
		return Result{Database: name}, s.awaitStandbys(ctx)
	case d.OID != oid:
		return Result{}, refuse("the database %s was created again meanwhile: run the command again", name)
	}
	if _, err := s.SQL(ctx, maintenanceDatabase, "DROP DATABASE "+ident(name)+" WITH (FORCE)"); err != nil {
		return Result{}, fmt.Errorf("drop the database: %w", err)
	}
	return Result{Changed: true, Database: name, Role: d.Owner}, nil
}
