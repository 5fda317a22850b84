package databases

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// Statement is SQL that runs once as the superuser.
type Statement struct {
	Database string `json:"database"` // the default is the application's
	SQL      string `json:"sql"`
}

// ErrInitSQL is wrapped by the error of a Statement.
var ErrInitSQL = errors.New("the initial SQL has failed")

const (
	isNewCluster = `NOT EXISTS (SELECT FROM pg_roles WHERE rolname !~ '^(postgres$|pg_|holdfast$|holdfast_)')
		AND NOT EXISTS (SELECT FROM pg_database WHERE datname NOT IN ('postgres', 'template0', 'template1'))`

	// progressFormat is the comment on the application's role until all statements have run. A role's
	// comment is replicated, and a transaction in any database can change it.
	progressFormat = "holdfast: %d initial statements have run"

	activeTransaction = "25001"
	duplicateDatabase = "42P04"
)

// recordProgress returns the SQL that records how many statements have run.
func (app App) recordProgress(done int) string {
	comment := "NULL"
	if done < len(app.InitSQL) {
		comment = "'" + fmt.Sprintf(progressFormat, done) + "'"
	}
	return "COMMENT ON ROLE " + pgx.Identifier{app.User}.Sanitize() + " IS " + comment
}

// runInitSQL continues with the first statement that has not run.
func (app App) runInitSQL(ctx context.Context, c *pgx.Conn) error {
	var comment string
	err := c.QueryRow(ctx, "SELECT coalesce(shobj_description(oid, 'pg_authid'), '') FROM pg_roles WHERE rolname = $1", app.User).Scan(&comment)
	if err != nil {
		return fmt.Errorf("read the role's comment: %w", err)
	}
	var done int
	if n, _ := fmt.Sscanf(comment, progressFormat, &done); n == 0 || done < 0 {
		return nil
	}
	if done >= len(app.InitSQL) { // the statement that failed was removed
		_, err := c.Exec(ctx, app.recordProgress(done))
		return err
	}
	for ; done < len(app.InitSQL); done++ {
		if err := app.runStatement(ctx, c, done); err != nil {
			return fmt.Errorf("%w at item %d: %w", ErrInitSQL, done+1, err)
		}
	}
	return nil
}

// runStatement runs a statement and records that in the same transaction, where Postgres allows one.
func (app App) runStatement(ctx context.Context, agent *pgx.Conn, i int) error {
	s := app.InitSQL[i]
	usersSettings := pgsession.Maintenance(pgsession.Major(agent)).With("synchronous_commit", "local", "client_encoding", "UTF8")
	c, err := pgsession.OpenIn(ctx, usersSettings.For(agent.Config()), cmp.Or(s.Database, app.Database))
	if err != nil {
		return session.ConnectCause(err)
	}
	defer session.Close(c)
	record := "RESET ROLE; " + app.recordProgress(i+1)
	err = pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, s.SQL); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, record)
		return err
	})
	if pgsession.SQLState(err) != activeTransaction {
		return err
	}
	// An interrupted attempt may have created the database.
	if _, err := c.Exec(ctx, s.SQL); err != nil && pgsession.SQLState(err) != duplicateDatabase {
		return err
	}
	_, err = c.Exec(ctx, record)
	return err
}
