//go:build linux

package pgimport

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
)

// This file creates, names, opens and drops the target database.

// createSQL makes a database that only superusers can enter.
func (d database) createSQL(name string, targetMajor int) string {
	sql := fmt.Sprintf("CREATE DATABASE %s TEMPLATE template0 CONNECTION LIMIT 0 ENCODING %s LC_COLLATE %s LC_CTYPE %s",
		ident(name), literal(d.Encoding), literal(d.Collate), literal(d.CType))
	switch {
	case d.Provider == "i" && d.Rules != "":
		return sql + " LOCALE_PROVIDER icu ICU_LOCALE " + literal(d.Locale) + " ICU_RULES " + literal(d.Rules)
	case d.Provider == "i":
		return sql + " LOCALE_PROVIDER icu ICU_LOCALE " + literal(d.Locale)
	case d.Provider == "b":
		return sql + " LOCALE_PROVIDER builtin BUILTIN_LOCALE " + literal(d.Locale)
	case targetMajor >= 15:
		return sql + " LOCALE_PROVIDER libc"
	}
	return sql
}

// databaseRightsSQL returns statements that give database $1 the owner and the privileges of the current one.
var databaseRightsSQL = `SELECT format('ALTER DATABASE %I OWNER TO %I', $1::text, pg_get_userbyid(datdba)) || ` +
	grantsSQL("'DATABASE ' || quote_ident($1::text)", "datdba", "coalesce(datacl, acldefault('d', datdba))") + ` FROM pg_database WHERE datname = current_database()`

// planDatabaseRights returns nothing if the target has the source's owner and privileges.
func planDatabaseRights(ctx context.Context, p pair, name string) ([]string, error) {
	want, err1 := value[[]string](ctx, p.source, databaseRightsSQL, name)
	have, err2 := value[[]string](ctx, p.target, databaseRightsSQL, name)
	if err := cmp.Or(err1, err2); err != nil || slices.Equal(want, have) {
		return nil, err
	}
	revokes, err := column[string](ctx, p.target, `SELECT DISTINCT format('REVOKE ALL ON DATABASE %I FROM %I CASCADE', datname, pg_get_userbyid(grantee))
		FROM pg_database, aclexplode(nullif(datacl, '{}')) WHERE datname = current_database() AND grantee NOT IN (0, datdba)`)
	return append(revokes, want...), err
}

// syncDatabaseRights precedes the restore, because the owner has the rights of pg_database_owner.
// An owner can lift the connection limit, so this also closes the copy again.
func syncDatabaseRights(ctx context.Context, p pair, name string) error {
	statements, err1 := planDatabaseRights(ctx, p, name)
	closing, err2 := column[string](ctx, p.target, `SELECT format('ALTER DATABASE %I CONNECTION LIMIT 0', datname) FROM pg_database
		WHERE datname = current_database() AND datconnlimit <> 0`)
	if statements = append(statements, closing...); cmp.Or(err1, err2) != nil || len(statements) == 0 {
		return cmp.Or(err1, err2)
	}
	// The commit that ends the phase waits for the standbys.
	return rejection("copy the database's owner and privileges", execAll(ctx, p.target, "SET LOCAL synchronous_commit = off; "+strings.Join(statements, "; ")))
}

// openStatements give the target the source's owner, privileges, comment and connection limit.
func openStatements(ctx context.Context, p pair, name string, f fence) ([]string, error) {
	statements, err1 := planDatabaseRights(ctx, p, name)
	comment, err2 := value[string](ctx, p.source, `SELECT format('COMMENT ON DATABASE %I IS %L', $1::text, shobj_description(oid, 'pg_database'))
		FROM pg_database WHERE datname = current_database()`, name)
	// Users may have closed the source in the same way themselves.
	open := fence{ConnectionLimit: cmp.Or(f.ConnectionLimit, -1)}
	return slices.Concat(statements, []string{comment, alterOwnSessions(name) + " RESET ALL"}, open.reopenStatements(name)), cmp.Or(err1, err2)
}

// occupant is the database that has the target's name.
type occupant struct {
	OID   uint32
	Empty bool
}

// findOccupant returns a zero OID if the name is free.
func findOccupant(ctx context.Context, h *member, admin *pgx.Conn, name string) (o occupant, err error) {
	oids, err := column[uint32](ctx, admin, "SELECT oid FROM pg_database WHERE datname = $1", name)
	if err != nil || len(oids) == 0 {
		return o, err
	}
	c, err := h.connect(ctx, name, nil)
	if err != nil {
		return o, err
	}
	defer closeConn(c)
	objects, err := readSchema(ctx, c, "")
	if err != nil {
		return o, err
	}
	delete(objects, `schema "public"`)
	delete(objects, `extension "plpgsql"`)
	noLargeObjects, err := value[bool](ctx, c, "SELECT NOT EXISTS (SELECT FROM pg_largeobject_metadata)")
	return occupant{oids[0], len(objects) == 0 && noLargeObjects}, err
}

// renameDatabases runs ALTER DATABASE RENAME with a change of state. It ends the sessions that the statements wait for.
func renameDatabases(ctx context.Context, s *session, admin *pgx.Conn, oids []uint32, change func(*state), statements ...string) error {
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
	return s.store.update(ctx, change, statements...)
}

func renameSQL(from, to string) string {
	return "ALTER DATABASE " + ident(from) + " RENAME TO " + ident(to)
}

// placeDatabase gives the copy its name. An empty database of that name is kept until the end.
func placeDatabase(ctx context.Context, s *session) error {
	st := s.store.state()
	if st.PlacedOID != 0 {
		return nil
	}
	admin, err := s.host.connect(ctx, "postgres", nil)
	if err != nil {
		return err
	}
	defer closeConn(admin)
	old, err := findOccupant(ctx, s.host, admin, st.Database)
	if err != nil {
		return err
	}
	if old.OID != 0 && !old.Empty {
		return fmt.Errorf("database %s of this cluster is no longer empty: drop or rename it", st.Database)
	}
	oid, err := value[uint32](ctx, admin, "SELECT oid FROM pg_database WHERE datname = $1", st.name())
	if errors.Is(err, pgx.ErrNoRows) {
		return &startOver{"the copy was dropped"}
	} else if err != nil {
		return err
	}
	statements := []string{renameSQL(st.name(), st.Database)}
	if old.OID != 0 {
		statements = slices.Insert(statements, 0, renameSQL(st.Database, st.replacedName()))
	}
	return renameDatabases(ctx, s, admin, []uint32{oid, old.OID}, func(st *state) { st.PlacedOID, st.ReplacedOID = oid, old.OID }, statements...)
}

func databaseName(ctx context.Context, c *pgx.Conn, oid uint32) (string, error) {
	return value[string](ctx, c, "SELECT coalesce((SELECT datname::text FROM pg_database WHERE oid = $1), '')", oid)
}

// dropCopy drops the copy and gives the replaced database its name back.
func dropCopy(ctx context.Context, s *session) error {
	st := s.store.state()
	admin, err := s.host.connect(ctx, "postgres", nil)
	if err != nil {
		return err
	}
	defer closeConn(admin)
	if st.PlacedOID != 0 {
		placed, err1 := databaseName(ctx, admin, st.PlacedOID)
		replaced, err2 := databaseName(ctx, admin, st.ReplacedOID)
		if err := cmp.Or(err1, err2); err != nil {
			return err
		}
		if err := unsubscribe(ctx, s); err != nil {
			return err
		}
		var statements []string
		if placed != "" {
			statements = append(statements, renameSQL(placed, st.name()))
		}
		if placed == st.Database && replaced == st.replacedName() {
			statements = append(statements, renameSQL(replaced, st.Database))
		}
		if err := renameDatabases(ctx, s, admin, []uint32{st.PlacedOID, st.ReplacedOID}, func(st *state) { st.PlacedOID, st.ReplacedOID = 0, 0 }, statements...); err != nil {
			return err
		}
	}
	return execAll(ctx, admin, "DROP DATABASE IF EXISTS "+ident(st.name())+" WITH (FORCE)")
}

func createDatabase(ctx context.Context, source *pgx.Conn, target server, name string) error {
	d, err := record[database](ctx, source, databaseSQL)
	if err != nil {
		return err
	}
	admin, err := target.connect(ctx, "postgres", nil)
	if err != nil {
		return err
	}
	defer closeConn(admin)
	if err := execAll(ctx, admin, d.createSQL(name, target.major)); err != nil {
		return fmt.Errorf("create the database: %w", err)
	}
	return nil
}
