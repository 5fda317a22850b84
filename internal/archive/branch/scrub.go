package branch

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/extension"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// ErrScrub means that the user's SQL has failed, or has left a copy that must not listen.
var ErrScrub = errors.New("the scrub failed")

// Login is a scrubbed database and its owner, the only role that has a password.
type Login struct {
	Database string `json:"database"`
	Role     string `json:"role"`
}

// scrubber works on a server that listens only on a private socket.
type scrubber struct {
	install   localpg.Install
	server    *localpg.Server
	superuser string
	scripts   map[string][]byte // by database
	password  string

	logins   []Login
	warnings []string
}

// run starts the server, takes the steps, and stops it.
func (s *scrubber) run(ctx context.Context, dataDir string, steps ...func(context.Context) error) (err error) {
	if s.server, err = s.install.Start(ctx, dataDir); err != nil {
		return err
	}
	defer s.server.Kill()
	if err := s.server.AwaitReady(); err != nil {
		return err
	}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return s.server.Stop()
}

// in runs f in a session of its own. With "", any database will do.
func (s *scrubber) in(ctx context.Context, database string, f func(*pgx.Conn) error) error {
	if database == "" {
		database = "template1"
	}
	config, err := s.server.Login(s.superuser, database, pgsession.Maintenance(s.install.Major()))
	if err != nil {
		return err
	}
	conn, err := pgsession.Open(ctx, config)
	if err != nil {
		return fmt.Errorf("connect to the database %s: %w", database, err)
	}
	defer conn.Close(ctx) //nolint:errcheck // every statement has returned
	return f(conn)
}

func column(ctx context.Context, conn *pgx.Conn, sql string, args ...any) ([]string, error) {
	rows, _ := conn.Query(ctx, sql, args...) // CollectRows returns its error
	return pgx.CollectRows(rows, pgx.RowTo[string])
}

// execEach runs the statements that each query returns.
func execEach(ctx context.Context, conn *pgx.Conn, queries ...string) error {
	for _, query := range queries {
		statements, err := column(ctx, conn, query)
		if err != nil {
			return err
		}
		for _, statement := range statements {
			if _, err := conn.Exec(ctx, statement); err != nil {
				return fmt.Errorf("%s: %w", statement, err)
			}
		}
	}
	return nil
}

// cutLinks removes the credentials for other servers. It also rolls back prepared transactions,
// whose locks would block the scrub and whose rows would escape it.
func (s *scrubber) cutLinks(ctx context.Context) error {
	var databases []string
	err := s.in(ctx, "", func(conn *pgx.Conn) (err error) {
		// DROP SUBSCRIPTION would connect to the publisher, and drop the slots of an unfinished copy there.
		if _, err := conn.Exec(ctx, `UPDATE pg_catalog.pg_subscription SET subconninfo = 'host=/nonexistent', subenabled = false, subslotname = NULL;
			UPDATE pg_catalog.pg_database SET datallowconn = true WHERE NOT datallowconn AND datname <> 'template0'`); err != nil {
			return err
		}
		databases, err = column(ctx, conn, "SELECT datname::text FROM pg_catalog.pg_database WHERE datallowconn AND datconnlimit <> -2") // -2: half dropped
		return err
	})
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(s.scripts)) {
		if !slices.Contains(databases, name) {
			return fmt.Errorf("%w: there is no database %q to scrub. The copy has %s", restore.ErrInvalid, name, strings.Join(databases, ", "))
		}
	}
	for _, name := range databases {
		err := s.in(ctx, name, func(conn *pgx.Conn) error {
			return execEach(ctx, conn,
				`SELECT 'SET session_replication_role = replica'`, // no event trigger runs
				`SELECT pg_catalog.format('ROLLBACK PREPARED %L', gid) FROM pg_catalog.pg_prepared_xacts WHERE database = pg_catalog.current_database()`,
				`SELECT pg_catalog.format('DROP SUBSCRIPTION %I', subname) FROM pg_catalog.pg_subscription
					WHERE subdbid = (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database())`,
				dropMappingsSQL,
				`SELECT 'VACUUM FULL pg_catalog.pg_user_mapping'`)
		})
		if err != nil {
			return fmt.Errorf("remove the user mappings and subscriptions of %s: %w", name, err)
		}
	}
	return nil
}

// dropOtherDatabases keeps postgres and the templates, which pg_hba.conf does not admit.
func (s *scrubber) dropOtherDatabases(ctx context.Context) error {
	return s.in(ctx, "", func(conn *pgx.Conn) error {
		const others = "datname <> ALL ($1::name[] || '{postgres,template0,template1}')"
		scrubbed := slices.Collect(maps.Keys(s.scripts))
		if _, err := conn.Exec(ctx, "UPDATE pg_catalog.pg_database SET datistemplate = false WHERE datistemplate AND "+others, scrubbed); err != nil {
			return err
		}
		names, err := column(ctx, conn, "SELECT datname::text FROM pg_catalog.pg_database WHERE "+others, scrubbed)
		for _, name := range names {
			if _, err := conn.Exec(ctx, "DROP DATABASE "+pgx.Identifier{name}.Sanitize()+" WITH (FORCE)"); err != nil {
				return fmt.Errorf("drop the database %s, which is not scrubbed: %w", name, err)
			}
		}
		return err
	})
}

func (s *scrubber) runScripts(ctx context.Context) error {
	for _, name := range slices.Sorted(maps.Keys(s.scripts)) {
		var lacking []extension.Lack
		err := s.in(ctx, name, func(conn *pgx.Conn) (err error) {
			_, lacking, err = extension.Check(ctx, conn)
			return err
		})
		if err == nil {
			err = s.scrub(ctx, name)
		}
		for _, lack := range lacking { // a database may have one without using it
			advice := fmt.Sprintf("this host lacks the %s: install its package", lack)
			s.warnings = append(s.warnings, advice)
			if err != nil {
				err = fmt.Errorf("%w\n%s", err, advice)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *scrubber) scrub(ctx context.Context, database string) error {
	if err := s.in(ctx, database, func(conn *pgx.Conn) error { return guardInserts(ctx, conn) }); err != nil {
		return fmt.Errorf("keep the triggers of %s from copying old values: %w", database, err)
	}
	if err := s.runScript(ctx, database); err != nil {
		return fmt.Errorf("%w in the database %s: %w", ErrScrub, database, err)
	}
	if err := s.in(ctx, database, func(conn *pgx.Conn) error { return s.unguardInserts(ctx, conn) }); err != nil {
		return fmt.Errorf("let the triggers of %s add rows again: %w", database, err)
	}
	if err := s.in(ctx, database, func(conn *pgx.Conn) error { return s.forgetOldValues(ctx, conn) }); err != nil {
		return fmt.Errorf("renew the statistics and materialized views of %s: %w", database, err)
	}
	return nil
}

// runScript uses psql, so that a file works as it did when its author tried it. psql would roll back
// an open transaction and still succeed, so a last statement checks for one.
func (s *scrubber) runScript(ctx context.Context, database string) error {
	const finished = "the script has finished"
	cmd := s.install.Command(ctx, "/", "psql", "-XAtq", "--set=ON_ERROR_STOP=1", "--file=-",
		"--command=SELECT '"+finished+"' WHERE pg_catalog.now() = pg_catalog.statement_timestamp()")
	cmd.Env = append(cmd.Env, "PGHOST="+s.server.SocketDir, "PGPORT=5432", "PGUSER="+s.superuser, "PGDATABASE="+database, "PGCLIENTENCODING=UTF8",
		"PGOPTIONS="+pgsession.Maintenance(s.install.Major()).Options())
	cmd.Stdin = bytes.NewReader(s.scripts[database])
	out, err := localpg.Output(cmd)
	if err == nil && !strings.HasSuffix(strings.TrimSpace(out), finished) {
		return errors.New("the script left a transaction open: end it with COMMIT")
	}
	return err
}

// forgetOldValues rebuilds what holds copies of a table's values, and what any owner can read.
func (s *scrubber) forgetOldValues(ctx context.Context, conn *pgx.Conn) error {
	views, err := column(ctx, conn, "SELECT pg_catalog.format('%I.%I', schemaname, matviewname) FROM pg_catalog.pg_matviews WHERE ispopulated")
	if err != nil {
		return err
	}
	for _, view := range views {
		if _, err := conn.Exec(ctx, "REFRESH MATERIALIZED VIEW "+view+" WITH NO DATA"); err != nil {
			return err
		}
	}
	// A view that reads another fails until that has been refreshed.
	for before := -1; len(views) != before; {
		before = len(views)
		views = slices.DeleteFunc(views, func(view string) bool {
			_, err := conn.Exec(ctx, "REFRESH MATERIALIZED VIEW "+view)
			return err == nil
		})
	}
	for _, view := range views {
		s.warnings = append(s.warnings, "the materialized view "+view+" is empty, because it could not be refreshed after the scrub")
	}
	// ANALYZE would keep the statistics of a table that is now empty.
	_, err = conn.Exec(ctx, "DELETE FROM pg_catalog.pg_statistic; DELETE FROM pg_catalog.pg_statistic_ext_data")
	if err == nil {
		_, err = conn.Exec(ctx, "ANALYZE")
	}
	return err
}

// ownerSQL also says whether the owner could read the server's files, which still hold the old rows.
const ownerSQL = `SELECT o.rolname::text, EXISTS (SELECT FROM pg_catalog.pg_roles r
		WHERE (r.rolsuper OR r.rolname IN ('pg_read_server_files', 'pg_write_server_files', 'pg_execute_server_program')) AND pg_catalog.pg_has_role(o.oid, r.oid, 'MEMBER'))
	FROM pg_catalog.pg_database JOIN pg_catalog.pg_roles o ON o.oid = datdba WHERE datname = $1`

// replacePasswords comes last, so that it also covers what the user's SQL has set.
func (s *scrubber) replacePasswords(ctx context.Context) error {
	verifier, err := postgres.SCRAMVerifier(s.password, "")
	if err != nil {
		return err
	}
	return s.in(ctx, "", func(conn *pgx.Conn) error {
		if _, err := conn.Exec(ctx, "UPDATE pg_catalog.pg_authid SET rolpassword = NULL, rolcreaterole = false, rolreplication = false"); err != nil {
			return err
		}
		for _, name := range slices.Sorted(maps.Keys(s.scripts)) {
			l, readsFiles := Login{Database: name}, false
			if err := conn.QueryRow(ctx, ownerSQL, name).Scan(&l.Role, &readsFiles); err != nil {
				return fmt.Errorf("find the owner of %s: %w", name, err)
			}
			if readsFiles {
				return fmt.Errorf("%w: the owner of %s, %s, could read the old rows from the server's files. In the script, give the database and its tables to an ordinary role", ErrScrub, name, l.Role)
			}
			if _, err := conn.Exec(ctx, "UPDATE pg_catalog.pg_authid SET rolpassword = $1, rolcanlogin = true, rolvaliduntil = NULL WHERE rolname = $2", verifier, l.Role); err != nil {
				return err
			}
			s.logins = append(s.logins, l)
		}
		_, err := conn.Exec(ctx, "VACUUM FULL pg_catalog.pg_authid, pg_catalog.pg_subscription")
		return err
	})
}
