package databases

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/apps"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// App is the chart's login role and its database.
type App struct {
	User, Password, Database string
	Locale                   string      // of a new database; empty for the default
	Extensions               []string    // to create in advance
	InitSQL                  []Statement // for a cluster that has no users' roles or databases yet
}

// ErrExtensions is wrapped by the error of App.Extensions. Everything else has been done.
var ErrExtensions = errors.New("cannot create the extensions")

// Apps returns this server, with sessions whose commits wait for the standbys.
func (db *Databases) Apps() apps.Server { return db.apps(apps.SessionSettings(db.Major)) }

func (db *Databases) apps(settings pgsession.Settings) apps.Server {
	return apps.Server{SQL: func(ctx context.Context, database, statements string) (value string, err error) {
		err = db.sessions.WithNew(ctx, func(agent *pgx.Conn) error {
			c, err := pgsession.OpenIn(ctx, settings.For(agent.Config()), database)
			if err != nil {
				return session.ConnectCause(err)
			}
			defer session.Close(c)
			value, err = apps.Run(ctx, c, statements)
			return err
		})
		return value, err
	}}
}

// ChartApp returns the names in the last call of EnsureApp, if any.
func (db *Databases) ChartApp() App {
	if app := db.chartApp.Load(); app != nil {
		return *app
	}
	return App{}
}

// EnsureApp creates the role, the database and the extensions if they are missing, and sets the password if it
// differs. It then runs what is left of InitSQL. It does not wait for standbys, so every new primary must repeat it.
func (db *Databases) EnsureApp(ctx context.Context, app App) error {
	db.chartApp.Store(&App{User: app.User, Database: app.Database})
	server := db.apps(apps.SessionSettings(db.Major).With("synchronous_commit", "local"))
	return db.sessions.WithNew(ctx, func(c *pgx.Conn) error {
		var hasRole, hasDatabase, isNew bool
		var stored string
		err := c.QueryRow(ctx, `SELECT count(*) > 0, coalesce(max(rolpassword), ''), EXISTS (SELECT FROM pg_database WHERE datname = $2), `+isNewCluster+`
			FROM pg_authid WHERE rolname = $1`, app.User, app.Database).Scan(&hasRole, &stored, &hasDatabase, &isNew)
		if err != nil {
			return err
		}
		verifier, err := postgres.SCRAMVerifier(app.Password, stored)
		if err != nil {
			return err
		}
		role := apps.NewRole{Name: app.User, Verifier: verifier}
		switch {
		case !hasRole && isNew && len(app.InitSQL) > 0:
			_, err = server.CreateRole(ctx, role, app.recordProgress(0))
		case !hasRole && hasDatabase: // app.user has changed
			_, err = server.CreateRole(ctx, role, "GRANT CONNECT, TEMPORARY ON DATABASE "+pgx.Identifier{app.Database}.Sanitize()+" TO "+pgx.Identifier{app.User}.Sanitize())
		case !hasRole:
			_, err = server.CreateRole(ctx, role)
		case verifier != stored:
			_, err = server.SQL(ctx, c.Config().Database, "ALTER ROLE "+pgx.Identifier{app.User}.Sanitize()+" PASSWORD '"+verifier+"'")
		}
		if err != nil {
			return err
		}
		if !hasDatabase {
			if err := app.createDatabase(ctx, server); err != nil {
				return err
			}
		}
		missing := server.AddExtensions(ctx, app.Database, app.Extensions)
		if err := app.runInitSQL(ctx, c); err != nil {
			return errors.Join(err, missing)
		}
		if missing != nil {
			return fmt.Errorf("%w: %w", ErrExtensions, missing)
		}
		return nil
	})
}

// createDatabase sorts by code point in an image that has neither ICU for databases nor the default locale.
func (app App) createDatabase(ctx context.Context, server apps.Server) error {
	d := apps.NewDatabase{Name: app.Database, Owner: app.User, Locale: app.Locale}
	_, err := server.CreateDatabase(ctx, d)
	if errors.Is(err, apps.ErrNoLocale) && app.Locale == "" {
		d.Locale = "C"
		_, err = server.CreateDatabase(ctx, d)
	}
	return err
}
