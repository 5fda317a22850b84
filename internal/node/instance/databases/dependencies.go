package databases

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/measure/indexes"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/apps"
	"github.com/holdfast-db/holdfast/internal/postgres/collation"
	"github.com/holdfast-db/holdfast/internal/postgres/extension"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// Dependencies is what the databases need from their host.
type Dependencies struct {
	Collations []collation.Use  // on which indexes depend, with this server's versions
	Extensions []string         // in use, once for each database
	Locales    []string         // of the C library, with repetitions
	Lacking    []extension.Lack // extensions whose files are not here
	NoLocale   string           // names a database that refuses every login, because its locale is not installed
	Unlogged   []string         // tables that a failover empties, except the disposable ones
	Preload    string           // why the logins of a database or role fail

	InvalidIndexes []string // as database.schema.index
}

const inspectedSQL = "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 AND datname <> 'template1' ORDER BY 1"

// Dependencies reads every database. With an error, it returns those of the databases that it could read.
func (db *Databases) Dependencies(ctx context.Context) (all Dependencies, err error) {
	c, err := db.sessions.Connect(ctx)
	if err != nil {
		return all, err
	}
	defer session.Close(c)
	rows, _ := c.Query(ctx, inspectedSQL)
	databases, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return all, err
	}
	var disposable string
	if err := c.QueryRow(ctx, disposableSQL).Scan(&disposable); err != nil {
		return all, err
	}
	all.Preload, err = extension.FailingPreload(ctx, c)
	for _, database := range databases {
		cfg := c.Config()
		cfg.Database, cfg.RuntimeParams["application_name"] = database, pgname.InspectApplication
		if failed := all.read(ctx, cfg); failed != nil && pgsession.SQLState(failed) != "3D000" { // not just dropped
			err = fmt.Errorf("database %s: %w", database, failed)
		}
	}
	all.Unlogged = withoutDisposable(all.Unlogged, disposable)
	return all, err
}

func (d *Dependencies) read(ctx context.Context, cfg *pgx.ConnConfig) error {
	c, err := pgsession.Open(ctx, cfg)
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok && collation.IsUnavailable(err) {
		d.NoLocale = cmp.Or(d.NoLocale, fmt.Sprintf("logins fail for database %s, because this host lacks its locale (%s)", cfg.Database, cmp.Or(refusal.Detail, refusal.Message)))
		d.Collations = append(d.Collations, collation.Use{OID: collation.DefaultOID, Database: cfg.Database, Actual: collation.Unavailable})
		return nil
	} else if err != nil {
		return err
	}
	defer session.Close(c)
	uses, err := collation.Uses(ctx, c)
	if err == nil {
		d.Collations = append(d.Collations, uses...)
	}
	inUse, lacking, failed := extension.Check(ctx, c)
	d.Extensions = append(d.Extensions, inUse...)
	d.Lacking = append(d.Lacking, lacking...)
	unlogged, unlisted := listUnlogged(ctx, c, true)
	d.Unlogged = append(d.Unlogged, unlogged...)
	rows, _ := c.Query(ctx, apps.LocalesSQL) // CollectRows reports the error
	locales, unread := pgx.CollectRows(rows, pgx.RowTo[string])
	d.Locales = append(d.Locales, locales...)
	invalid, unchecked := indexes.ListInvalid(ctx, c)
	for _, name := range invalid {
		d.InvalidIndexes = append(d.InvalidIndexes, cfg.Database+"."+name)
	}
	return cmp.Or(err, failed, unlisted, unread, unchecked)
}

// LoadExtensions runs extension.LoadAll in every database, until one has a problem.
func (db *Databases) LoadExtensions(ctx context.Context) (problem string, err error) {
	c, err := db.sessions.Connect(ctx)
	if err != nil {
		return "", err
	}
	defer session.Close(c)
	rows, _ := c.Query(ctx, inspectedSQL)
	databases, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return "", fmt.Errorf("list the databases: %w", err)
	}
	for _, database := range databases {
		cfg := c.Config()
		cfg.Database, cfg.RuntimeParams["application_name"] = database, pgname.InspectApplication
		problem, err := loadExtensions(ctx, cfg)
		if problem != "" {
			return problem, nil
		}
		if err != nil && pgsession.SQLState(err) != "3D000" { // not just dropped
			return "", fmt.Errorf("database %s: %w", database, err)
		}
	}
	return "", nil
}

func loadExtensions(ctx context.Context, cfg *pgx.ConnConfig) (problem string, err error) {
	c, err := pgsession.Open(ctx, cfg)
	if err != nil {
		return "", err
	}
	defer session.Close(c)
	return extension.LoadAll(ctx, c)
}
