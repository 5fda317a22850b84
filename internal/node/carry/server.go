package carry

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/apps"
	"github.com/holdfast-db/holdfast/internal/postgres/explain"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

var ownRoles = []string{pgname.RoleAgent, pgname.RoleReplication, pgname.RoleRewind, pgname.RoleRescue, explain.Role}

// open returns a new session like admin. Its commits do not wait for standbys, and its failed
// statements stay out of the log. A prepared transaction can hold a lock for ever, so it does not wait long.
func open(ctx context.Context, admin *pgx.Conn, database string) (*pgx.Conn, error) {
	settings := pgsession.Superuser(pgsession.Major(admin)).With("application_name", pgname.InspectApplication,
		"log_min_error_statement", "panic", "lock_timeout", "1s", "TimeZone", "UTC")
	return pgsession.OpenIn(ctx, settings.For(admin.Config()), database)
}

// refusal returns the message of an error that concerns one object, and that a retry would meet again.
// Such an object is left out, or the cluster would never accept writes. For any other error it returns "".
func refusal(err error) string {
	failed, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || slices.Contains([]string{"08", "53", "57"}, failed.Code[:2]) { // the connection, resources, a shutdown
		return ""
	}
	return failed.Message
}

// AwaitNoClients returns once no client has a session that began before access was closed.
func AwaitNoClients(ctx context.Context, admin *pgx.Conn) error {
	for {
		var left int
		err := admin.QueryRow(ctx, `SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
			WHERE backend_type = 'client backend' AND usename::text <> ALL ($1)`, ownRoles).Scan(&left)
		if err != nil || left == 0 {
			return err
		}
		wait.Sleep(ctx, 10*time.Millisecond) // the next query fails once ctx has ended
	}
}

// Read returns the values of the server on which admin is a superuser's session.
func Read(ctx context.Context, admin *pgx.Conn) (Values, error) { return read(ctx, admin, true) }

// ReadBounds is Read for a hot standby, on which a sequence may be locked or unlogged. Each sequence
// appears to be at the beginning of its range.
func ReadBounds(ctx context.Context, admin *pgx.Conn) (Values, error) { return read(ctx, admin, false) }

const rolesSQL = `SELECT DISTINCT ON (r.rolname) r.rolname::text, r.rolcanlogin, coalesce(r.rolpassword, ''), coalesce(r.rolvaliduntil, 'infinity')::text,
	coalesce(owner.rolname::text, ''), coalesce(s.newer, false),
	format('%sSUPERUSER %sREPLICATION CONNECTION LIMIT %s', CASE WHEN NOT r.rolsuper THEN 'NO' END, CASE WHEN NOT r.rolreplication THEN 'NO' END, r.rolconnlimit),
	EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) c WHERE setrole = r.oid AND setdatabase = 0 AND starts_with(c, 'role='))
	FROM pg_authid r LEFT JOIN (` + apps.SecondLoginsSQL + `) s ON s.login = r.oid LEFT JOIN pg_authid owner ON owner.oid = s.role
	WHERE r.rolname !~ '^pg_' AND r.rolname::text <> ALL ($1) ORDER BY r.rolname, owner.oid`

func read(ctx context.Context, admin *pgx.Conn, withValues bool) (v Values, err error) {
	c, err := open(ctx, admin, admin.Config().Database)
	if err != nil {
		return v, err
	}
	defer session.Close(c)
	rows, _ := c.Query(ctx, rolesSQL, ownRoles) // CollectRows returns the error
	if v.Roles, err = pgx.CollectRows(rows, pgx.RowToStructByPos[Role]); err != nil {
		return v, fmt.Errorf("read the roles: %w", err)
	}
	rows, _ = c.Query(ctx, "SELECT oid, datname::text AS name FROM pg_database WHERE datname <> 'template0' AND datconnlimit <> -2 ORDER BY 2")
	if v.Databases, err = pgx.CollectRows(rows, pgx.RowToStructByNameLax[Database]); err != nil {
		return v, fmt.Errorf("list the databases: %w", err)
	}
	for i := range v.Databases {
		db := &v.Databases[i]
		db.Sequences, err = readSequences(ctx, admin, db.Name, withValues)
		db.Failure = refusal(err)
		if err != nil && db.Failure == "" {
			return v, fmt.Errorf("read the sequences of %s: %w", db.Name, err)
		}
	}
	return v, nil
}

const sequencesSQL = `SELECT c.oid, format('%I.%I', nspname, relname), CASE WHEN seqincrement < 0 THEN seqmax ELSE seqmin END, false, false, seqmin, seqmax, seqincrement < 0,
	CASE WHEN relpersistence = 'p' AND NOT seqcycle THEN relfilenode ELSE 0 END
	FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid JOIN pg_namespace n ON n.oid = relnamespace WHERE relpersistence <> 't' ORDER BY 2`

func readSequences(ctx context.Context, admin *pgx.Conn, database string, withValues bool) ([]Sequence, error) {
	c, err := open(ctx, admin, database)
	if err != nil {
		return nil, err
	}
	defer session.Close(c)
	rows, _ := c.Query(ctx, sequencesSQL) // CollectRows returns the error
	all, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Sequence])
	if err != nil || !withValues {
		return all, err
	}
	for i := range all { // one transaction each, or their locks might not fit
		s := &all[i]
		err := c.QueryRow(ctx, "SELECT last_value, is_called FROM "+s.Name, pgx.QueryExecModeExec).Scan(&s.Last, &s.IsCalled)
		if err != nil && refusal(err) == "" && !errors.Is(err, pgx.ErrNoRows) { // replay can leave an unlogged one without its row
			return nil, err
		}
		s.IsUnread = err != nil
	}
	return all, nil
}

// marked has the comment that says which rollback was carried out last. The other roles' are in use.
const marked = pgname.RoleRewind

// Apply brings the present values into the restored primary on which admin is a superuser's session.
// It returns what it had to leave out. Once it has succeeded, another call with the same id does nothing:
// clients may have changed a password by then.
func Apply(ctx context.Context, admin *pgx.Conn, id string, present Values) (notCarried []string, err error) {
	mark := "holdfast: carried forward over rollback " + id
	var isDone bool
	err = admin.QueryRow(ctx, "SELECT shobj_description(to_regrole($1), 'pg_authid') IS NOT DISTINCT FROM $2", marked, mark).Scan(&isDone)
	if err != nil || isDone {
		return nil, err
	}
	restored, err := Read(ctx, admin)
	if err != nil {
		return nil, err
	}
	plan := NewPlan(present, restored)
	notCarried = plan.NotCarried
	for _, database := range slices.Sorted(maps.Keys(plan.Sequences)) {
		refused, err := setSequences(ctx, admin, database, plan.Sequences[database])
		if err != nil {
			return nil, fmt.Errorf("set the sequences of %s: %w", database, err)
		}
		notCarried = append(notCarried, refused...)
	}
	refused, err := changeRoles(ctx, admin, plan.Roles, mark)
	if err != nil {
		return nil, fmt.Errorf("change the roles: %w", err)
	}
	return append(refused, notCarried...), nil
}

// setSequences does not flush. The commit of changeRoles does.
func setSequences(ctx context.Context, admin *pgx.Conn, database string, sequences []Sequence) (refused []string, err error) {
	c, err := open(ctx, admin, database)
	if err != nil {
		return nil, err
	}
	defer session.Close(c)
	if _, err := c.Exec(ctx, "SET synchronous_commit = off"); err != nil {
		return nil, err
	}
	for _, s := range sequences {
		_, err := c.Exec(ctx, "SELECT setval($1::oid::regclass, $2, $3)", s.OID, s.Last, s.IsCalled)
		if why := refusal(err); why != "" {
			refused = append(refused, describe(database, s, why))
		} else if err != nil {
			return nil, err
		}
	}
	return refused, nil
}

// changeRoles commits the changes together with the mark.
func changeRoles(ctx context.Context, admin *pgx.Conn, changes []RoleChange, mark string) (refused []string, err error) {
	c, err := open(ctx, admin, admin.Config().Database)
	if err != nil {
		return nil, err
	}
	defer session.Close(c)
	marking := RoleChange{Name: marked, Statements: []string{"COMMENT ON ROLE " + ident(marked) + " IS " + literal(mark)}}
	err = pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
		for _, change := range append(slices.Clip(changes), marking) {
			err := pgx.BeginFunc(ctx, tx, func(savepoint pgx.Tx) error {
				_, err := savepoint.Exec(ctx, strings.Join(change.Statements, ";\n"))
				return err
			})
			if why := refusal(err); why != "" {
				refused = append(refused, fmt.Sprintf("the role %s (%s)", change.Name, why))
			} else if err != nil {
				return err
			}
		}
		return nil
	})
	return refused, err
}
