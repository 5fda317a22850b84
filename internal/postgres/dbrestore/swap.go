package dbrestore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// ErrUnknownOutcome means that the commit of the new names was sent.
var ErrUnknownOutcome = errors.New("the restore may or may not have taken effect: `holdfast database list` shows it")

// swapTimeout bounds the time for which the present database refuses logins.
const swapTimeout = 30 * time.Second

// install gives the staged database its name. sequences are those of the copy.
func (r *Restore) install(ctx context.Context, sequences []sequence) (err error) {
	if err := ctx.Err(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), swapTimeout) // an interruption must not leave it closed
	defer cancel()
	r.sources.Progress("putting the database in place")
	present, err := readDatabase(ctx, r.cluster, r.request.Name)
	if err != nil {
		return err
	}
	if present.OID != r.present.OID {
		return refuse("nothing was changed, because the database %s was dropped or created meanwhile: run the command again", r.request.Name)
	}
	model := r.then
	if present.OID != 0 {
		model = present // what was revoked since stays revoked
	}
	if model.Limit == 0 { // as an interrupted restore leaves it
		model.Limit = r.then.Limit
	}
	statements := slices.Concat(model.Properties, []string{fmt.Sprintf("ALTER DATABASE %s CONNECTION LIMIT %d", staged, model.Limit)})
	if r.replaces() {
		reopen := fmt.Sprintf("ALTER DATABASE %s CONNECTION LIMIT %d", ident(r.request.Name), model.Limit)
		defer func() {
			if err != nil {
				r.cleanUp(ctx, r.cluster.Config().Database, reopen)
			}
			if err != nil && !errors.Is(err, ErrUnknownOutcome) {
				r.cleanUp(ctx, r.request.Name, r.resume...)
			}
		}()
		if err := r.closePresent(ctx); err != nil {
			return err
		}
		statements = append(statements, "ALTER DATABASE "+ident(r.request.Name)+" RENAME TO "+ident(r.plan.KeptAs))
	}
	if err := r.carrySequences(ctx, sequences, present.OID != 0); err != nil {
		return err
	}
	return r.rename(ctx, append(statements, "ALTER DATABASE "+staged+" RENAME TO "+ident(r.plan.Into)))
}

// endSessionsSQL counts the sessions that are left.
const endSessionsSQL = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE datid = $1 AND pid <> pg_backend_pid()"

func endSessions(ctx context.Context, c *pgx.Conn, database uint32) error {
	for {
		var left int
		if err := c.QueryRow(ctx, endSessionsSQL, database).Scan(&left); err != nil || left == 0 {
			return err
		}
		wait.Sleep(ctx, 10*time.Millisecond) // the next query fails once ctx has ended
	}
}

// closePresent refuses applications' logins, stops the subscriptions, and ends the sessions on the primary.
func (r *Restore) closePresent(ctx context.Context) error {
	if _, err := r.cluster.Exec(ctx, "ALTER DATABASE "+ident(r.request.Name)+" CONNECTION LIMIT 0"); err != nil {
		return fmt.Errorf("close the present database: %w", err)
	}
	running, err := column(ctx, r.cluster, "SELECT subname::text FROM pg_subscription WHERE subdbid = $1 AND subenabled", r.present.OID)
	if err != nil {
		return fmt.Errorf("list the subscriptions: %w", err)
	}
	for _, name := range running {
		r.resume = append(r.resume, "ALTER SUBSCRIPTION "+ident(name)+" ENABLE")
		if err := r.execIn(ctx, r.request.Name, "ALTER SUBSCRIPTION "+ident(name)+" DISABLE"); err != nil {
			return fmt.Errorf("stop the subscription %s: %w", name, err)
		}
	}
	if err := endSessions(ctx, r.cluster, r.present.OID); err != nil {
		return fmt.Errorf("end the database's sessions: %w", err)
	}
	return nil
}

func (r *Restore) execIn(ctx context.Context, database, sql string) error {
	c, err := pgsession.OpenIn(ctx, r.cluster.Config(), database)
	if err != nil {
		return err
	}
	defer c.Close(ctx) //nolint:errcheck // every statement has returned
	_, err = c.Exec(ctx, sql)
	return err
}

func (r *Restore) carrySequences(ctx context.Context, then []sequence, hasPresent bool) error {
	var present []sequence
	if hasPresent {
		c, err := pgsession.OpenIn(ctx, r.cluster.Config(), r.request.Name)
		if err != nil {
			return fmt.Errorf("connect to the present database: %w", err)
		}
		present, err = readSequences(ctx, c)
		_ = c.Close(ctx) // it has only read
		if err != nil {
			return err
		}
	}
	logged := asLogged(then, present, r.logs, r.then.OID)
	sql := forwardSQL(then, logged, true) + ";\n" + forwardSQL(then, present, r.present.OID == r.then.OID)
	if err := r.execIn(ctx, staged, sql); err != nil {
		return fmt.Errorf("carry the sequences forward: %w", err)
	}
	return nil
}

// rename commits the new names together. A session on a standby would go on reading the kept database, so it ends those.
func (r *Restore) rename(ctx context.Context, statements []string) error {
	c, err := pgsession.Open(ctx, r.cluster.Config())
	if err != nil {
		return fmt.Errorf("connect to the primary: %w", err)
	}
	defer c.Close(ctx) //nolint:errcheck // the server rolls back what is open
	renamed := make(chan error, 1)
	go func() {
		_, err := c.Exec(ctx, "BEGIN;\n"+strings.Join(statements, ";\n"))
		renamed <- err
	}()
	for waiting := true; waiting; { // the limit does not keep superusers and background workers out
		select {
		case err = <-renamed:
			waiting = false
		case <-time.After(50 * time.Millisecond):
			if r.replaces() {
				_, _ = r.cluster.Exec(ctx, endSessionsSQL, r.present.OID) // the rename returns the error
			}
		}
	}
	if err != nil {
		return fmt.Errorf("rename the databases: %w", err)
	}
	if _, err := c.Exec(ctx, "COMMIT"); err != nil {
		return fmt.Errorf("%w: %v", ErrUnknownOutcome, err)
	}
	if !r.replaces() {
		return nil
	}
	for _, failure := range r.sources.OnStandbys(ctx, func(standby *pgx.Conn) error { return r.endStandbySessions(ctx, standby) }) {
		r.plan.Warnings = append(r.plan.Warnings, "a session may still read the kept database on "+failure+"; restart that member")
	}
	return nil
}

// endStandbySessions waits for the rename, after which no new session can reach the kept database by the old name.
func (r *Restore) endStandbySessions(ctx context.Context, standby *pgx.Conn) error {
	for replayed := false; !replayed; wait.Sleep(ctx, 10*time.Millisecond) {
		if err := standby.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_database WHERE datname::text = $1)", r.plan.KeptAs).Scan(&replayed); err != nil {
			return err
		}
		if err := endSessions(ctx, standby, r.present.OID); err != nil {
			return err
		}
	}
	return nil
}
