package apps

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// extension is one as it is installed in a database.
type extension struct {
	Name   string `json:"name"`
	Schema string `json:"schema"`
}

const installedSQL = `SELECT extname AS name, nspname AS schema FROM pg_extension x JOIN pg_namespace n ON n.oid = extnamespace WHERE extname <> 'plpgsql' ORDER BY x.oid`

// templateExtensions returns the extensions that every new database gets.
func (s Server) templateExtensions(ctx context.Context) ([]extension, error) {
	open, err := column(ctx, s, maintenanceDatabase, "SELECT datname FROM pg_database WHERE datname = 'template1' AND datallowconn")
	if err != nil || len(open) == 0 {
		return nil, err
	}
	found, err := rows[extension](ctx, s, "template1", installedSQL)
	if err != nil {
		return nil, fmt.Errorf("list the extensions of template1: %w", err)
	}
	return found, nil
}

// uncommentSQL covers this transaction's extensions. A dump would have their comments, which only a superuser may restore.
const uncommentSQL = `DO $$DECLARE x name; BEGIN
	FOR x IN SELECT extname FROM pg_catalog.pg_extension WHERE pg_catalog.age(xmin) <= 0 LOOP
		EXECUTE pg_catalog.format('COMMENT ON EXTENSION %I IS NULL', x);
	END LOOP; END$$`

// createExtensions returns statements for a transaction. Without a schema, an extension goes to its own or to public.
func createExtensions(all ...extension) []string {
	statements := []string{"SET LOCAL search_path = public", "SET LOCAL session_replication_role = origin"} // their scripts may rely on triggers
	for _, x := range all {
		create := "CREATE EXTENSION IF NOT EXISTS " + ident(x.Name)
		if x.Schema != "" && x.Schema != "pg_catalog" {
			statements = append(statements, "CREATE SCHEMA IF NOT EXISTS "+ident(x.Schema))
		}
		if x.Schema != "" {
			create += " SCHEMA " + ident(x.Schema)
		}
		statements = append(statements, create+" CASCADE")
	}
	if len(all) == 0 {
		return statements
	}
	return append(statements, uncommentSQL)
}

// AddExtensions creates extensions in template1, so that applications need no right to create them.
// One that is new there is first created in the database also, in private ones, and in those of the owners that
// this package has created. So a repeated call does not bring back what a DBA has dropped from one of them.
// A failure stops only that extension.
func (s Server) AddExtensions(ctx context.Context, also string, names []string) error {
	if len(names) == 0 {
		return nil
	}
	c, err := s.Read(ctx, false)
	if err != nil {
		return err
	}
	present, err := s.templateExtensions(ctx)
	if err != nil {
		return err
	}
	var databases []string
	for _, d := range c.Databases {
		if owner, _, _ := c.Role(d.Owner); owner.Kind == kindOwner || d.Private || d.Name == also {
			databases = append(databases, d.Name)
		}
	}
	var failures []error
	for _, name := range names {
		if !slices.ContainsFunc(present, func(x extension) bool { return x.Name == name }) {
			failures = append(failures, s.addExtension(ctx, name, append(databases, "template1")))
		}
	}
	return errors.Join(failures...)
}

func (s Server) addExtension(ctx context.Context, name string, databases []string) error {
	for _, database := range databases {
		if err := s.transact(ctx, database, createExtensions(extension{Name: name})...); err != nil {
			return fmt.Errorf("create the extension %s in database %s: %w", name, database, err)
		}
	}
	return nil
}

// CopyExtensions creates those extensions of template1 that a database lacks. It returns their
// names, and a warning for each one that the server has refused.
func (s Server) CopyExtensions(ctx context.Context, d Database) (created, warnings []string, err error) {
	wanted, err := s.templateExtensions(ctx)
	if err != nil || len(wanted) == 0 {
		return nil, nil, err
	}
	present, err := rows[extension](ctx, s, d.Name, installedSQL)
	if pgsession.SQLState(err) != "" { // as from a database that admits no connections
		return nil, []string{fmt.Sprintf("cannot list the extensions of %s: %v", d.Name, err)}, nil
	} else if err != nil {
		return nil, nil, fmt.Errorf("list the extensions of %s: %w", d.Name, err)
	}
	for _, x := range wanted {
		if slices.ContainsFunc(present, func(p extension) bool { return p.Name == x.Name }) {
			continue
		}
		statements := createExtensions(x)
		if x.Schema == "public" { // if it was dropped, the owner must be able to use the new one
			statements = slices.Insert(statements, 0, "CREATE SCHEMA IF NOT EXISTS public AUTHORIZATION "+ident(d.Owner))
		}
		switch err := s.transact(ctx, d.Name, statements...); {
		case err == nil:
			created = append(created, x.Name)
		case pgsession.SQLState(err) != "":
			warnings = append(warnings, fmt.Sprintf("cannot create the extension %s in database %s: %v", x.Name, d.Name, err))
		default:
			return nil, nil, fmt.Errorf("create the extension %s: %w", x.Name, err)
		}
	}
	return created, warnings, nil
}

// Needs is what the databases need from a host. The lists are sorted.
type Needs struct{ Locales, Extensions []string }

// LocalesSQL returns the C library's locales that any database has, or that an object in this one names.
const LocalesSQL = `SELECT DISTINCT name FROM (SELECT unnest(ARRAY[datcollate::text, datctype::text]) FROM pg_database
	UNION SELECT unnest(ARRAY[collcollate::text, collctype::text]) FROM pg_collation WHERE collprovider = 'c'
		AND (oid >= 16384 OR oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass AND objid >= 16384))) x (name)
	WHERE name !~ '^(C|POSIX|C\..*|)$'`

// Needs reads every database. It works on a standby too.
func (s Server) Needs(ctx context.Context) (all Needs, err error) {
	databases, err := column(ctx, s, maintenanceDatabase, "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2")
	if err != nil {
		return all, err
	}
	var failures []error
	for _, database := range databases {
		found, err := rows[Needs](ctx, s, database, "SELECT ARRAY("+LocalesSQL+") AS locales, ARRAY(SELECT extname FROM pg_extension) AS extensions")
		if err != nil {
			failures = append(failures, fmt.Errorf("database %s: %w", database, err))
			continue
		}
		all.Locales, all.Extensions = append(all.Locales, found[0].Locales...), append(all.Extensions, found[0].Extensions...)
	}
	slices.Sort(all.Locales)
	slices.Sort(all.Extensions)
	return Needs{slices.Compact(all.Locales), slices.Compact(all.Extensions)}, errors.Join(failures...)
}
