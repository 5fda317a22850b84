// Package unprivileged opens sessions for statements that evaluate users' code, such as the
// expressions of indexes and checks. Their login is no superuser. SET ROLE would be no barrier,
// because a function can reset it.
package unprivileged

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// Role is the login. It exists only while it is needed, so its users must take turns.
// A member's pg_hba.conf admits it like the agent, and never over the network.
const Role = "holdfast_undo"

const createSQL = `DO $$ BEGIN IF to_regrole('` + Role + `') IS NULL THEN CREATE ROLE ` + Role + `; END IF; END $$;
ALTER ROLE ` + Role + ` LOGIN BYPASSRLS INHERIT NOSUPERUSER PASSWORD NULL;
ALTER ROLE ` + Role + ` RESET ALL;
DO $$ BEGIN
	EXECUTE format('GRANT CONNECT, TEMPORARY ON DATABASE %I TO ` + Role + `', current_database());
END $$`

// resetSQL removes what an interrupted operation has left.
const resetSQL = `DO $$ DECLARE r regrole; BEGIN
	IF to_regrole('` + Role + `') IS NULL THEN RETURN; END IF;
	PERFORM pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '` + Role + `';
	FOR r IN SELECT roleid FROM pg_auth_members WHERE member = to_regrole('` + Role + `') LOOP
		EXECUTE format('REVOKE %s FROM ` + Role + `', r);
	END LOOP;
END $$`

// Create makes the role. admin is a superuser's session in the database that the role will enter.
func Create(ctx context.Context, admin *pgx.Conn) error {
	statements := []string{resetSQL, createSQL}
	// Only a superuser may set these. Triggers do not fire, and no value reaches the log.
	for name, value := range pgsession.Unlogged.With("session_replication_role", "replica", "temp_file_limit", "-1", "lc_messages", "C") {
		statements = append(statements, fmt.Sprintf("ALTER ROLE %s SET %s = '%s'", Role, name, value))
	}
	if _, err := admin.Exec(ctx, strings.Join(statements, ";\n")); err != nil {
		return fmt.Errorf("create the role %s: %w", Role, err)
	}
	return nil
}

// membershipsSQL leaves out superusers, whose members could become one.
const membershipsSQL = `SELECT format('GRANT %I TO ` + Role + `', rolname) FROM pg_roles WHERE NOT rolsuper AND rolname !~ '^pg_' AND (rolname::text = ANY ($1)
	OR 'pg_database_owner' = ANY ($1) AND oid = (SELECT datdba FROM pg_database WHERE datname = current_database()))`

// ActFor gives the role the rights of these owners, except those of superusers.
func ActFor(ctx context.Context, admin *pgx.Conn, owners []string) error {
	return execEach(ctx, admin, membershipsSQL, owners)
}

const grantsSQL = `SELECT format('GRANT SELECT, INSERT, UPDATE, DELETE ON TABLE %s TO ` + Role + `', c.oid::regclass) FROM pg_class c WHERE oid = ANY ($1::oid[])
		AND NOT (SELECT bool_and(has_table_privilege('` + Role + `', c.oid, p)) FROM unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) p)
	UNION SELECT format('GRANT USAGE ON SCHEMA %s TO ` + Role + `', relnamespace::regnamespace) FROM pg_class WHERE oid = ANY ($1::oid[])
		AND NOT has_schema_privilege('` + Role + `', relnamespace, 'USAGE')`

// Admit lets the role read and write these tables: as their owners where it can, and otherwise by a grant.
func Admit(ctx context.Context, admin *pgx.Conn, tables []uint32) error {
	var owners []string
	err := admin.QueryRow(ctx, "SELECT ARRAY(SELECT DISTINCT pg_get_userbyid(relowner)::text FROM pg_class WHERE oid = ANY ($1::oid[]))", tables).Scan(&owners)
	if err != nil {
		return fmt.Errorf("look up the tables' owners: %w", err)
	}
	if err := ActFor(ctx, admin, owners); err != nil {
		return err
	}
	return execEach(ctx, admin, grantsSQL, tables)
}

func execEach(ctx context.Context, admin *pgx.Conn, query string, arg any) error {
	rows, _ := admin.Query(ctx, query, arg) // CollectRows returns the error
	statements, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err == nil && len(statements) > 0 {
		_, err = admin.Exec(ctx, strings.Join(statements, ";\n"))
	}
	if err != nil {
		return fmt.Errorf("give the role %s its rights: %w", Role, err)
	}
	return nil
}

// Settings make a value's text the same on every server, and exact. The search path stays that of the
// database, which users' functions may need.
func Settings(major int) pgsession.Settings {
	return pgsession.AnyRole(major).Without("search_path").With("application_name", "holdfast undo", "synchronous_commit", "on",
		"TimeZone", "UTC", "extra_float_digits", "3", "lc_monetary", "C", "xmloption", "content", "row_security", "off")
}

// Open logs in as the role, on the server and in the database of admin.
func Open(ctx context.Context, admin *pgx.Conn, changes ...string) (*pgx.Conn, error) {
	login := Settings(pgsession.Major(admin)).For(admin.Config())
	login.User, login.DefaultQueryExecMode = Role, pgx.QueryExecModeDescribeExec
	c, err := pgsession.Open(ctx, login, changes...)
	if err != nil {
		return nil, fmt.Errorf("log in as %s: %w", Role, err)
	}
	return c, nil
}

// Drop ends the role's sessions, and removes it with its grants, also after ctx has ended. If it
// cannot, the next Create takes the role over.
func Drop(ctx context.Context, admin *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	own, err := pgsession.Open(ctx, admin.Config()) // a cancellation may have closed admin
	if err != nil {
		return
	}
	defer own.Close(ctx) //nolint:errcheck // every statement has returned
	const awaitSQL = `DO $$ BEGIN WHILE EXISTS (SELECT FROM pg_stat_activity WHERE usename = '` + Role + `') LOOP
		PERFORM pg_sleep(0.01), pg_stat_clear_snapshot(); END LOOP; END $$`
	for _, sql := range []string{resetSQL, awaitSQL, "DROP OWNED BY " + Role, "DROP ROLE " + Role} {
		_, _ = own.Exec(ctx, sql)
	}
}
