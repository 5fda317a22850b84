package instance

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/collation"
)

// ServerPID returns the running postmaster's process ID, or 0.
func (i *Instance) ServerPID() int {
	if s := i.postmaster.current(); s != nil && s.managed {
		return s.PID
	}
	return 0
}

// Collations returns the collations on which the databases' indexes depend, with this server's
// versions. With an error, it returns those of the databases that it could read.
func (i *Instance) Collations(ctx context.Context) (all []collation.Use, err error) {
	c, err := i.Connect(ctx)
	if err != nil {
		return nil, err
	}
	defer closeConn(c)
	rows, _ := c.Query(ctx, "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 AND datname <> 'template1' ORDER BY 1")
	databases, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return nil, err
	}
	for _, database := range databases {
		cfg := c.Config()
		cfg.Database, cfg.RuntimeParams["application_name"] = database, inspectApplication
		if uses, failed := collationsIn(ctx, cfg); failed == nil {
			all = append(all, uses...)
		} else if sqlState(failed) != "3D000" { // not just dropped
			err = fmt.Errorf("database %s: %w", database, failed)
		}
	}
	return all, err
}

func collationsIn(ctx context.Context, cfg *pgx.ConnConfig) ([]collation.Use, error) {
	c, err := pgx.ConnectConfig(ctx, cfg)
	if collation.IsUnavailable(err) {
		return []collation.Use{{OID: collation.DefaultOID, Database: cfg.Database, Actual: collation.Unavailable}}, nil
	} else if err != nil {
		return nil, err
	}
	defer closeConn(c)
	return collation.Uses(ctx, c)
}

// ReportCollations records why this member would sort text differently as the primary, or "".
func (i *Instance) ReportCollations(problem string) {
	i.checker.mu.Lock()
	defer i.checker.mu.Unlock()
	i.checker.collations = problem
}
