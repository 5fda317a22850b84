package extension

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// LoadAll loads the libraries of every extension in the database of c, and describes the first that fails.
// Unlike Check, it finds a library that needs a symbol which this server lacks. A library can crash the server.
func LoadAll(ctx context.Context, c *pgx.Conn) (problem string, err error) {
	rows, _ := c.Query(ctx, usesSQL)
	uses, err := pgx.CollectRows(rows, pgx.RowToStructByPos[use])
	if err != nil || len(uses) == 0 {
		return "", err
	}
	var h host
	if err := c.QueryRow(ctx, librariesSQL).Scan(&h.libdir, &h.libraryPath); err != nil {
		return "", err
	}
	for _, u := range uses {
		for _, library := range u.Libraries {
			why, err := h.tryLoad(ctx, c, library)
			if why != "" {
				return Lack{Name: u.Name, Database: c.Config().Database, What: why}.String() + " does not load", nil
			}
			if err != nil {
				return "", fmt.Errorf("load %s: %w", library, err)
			}
		}
	}
	return "", nil
}

func (h host) tryLoad(ctx context.Context, c *pgx.Conn, library string) (why string, err error) {
	if fault := h.libraryFault(library); fault != "" {
		return "the library " + library + " is " + fault, nil
	}
	err = load(ctx, c, library)
	why = LoadError(err)
	switch {
	case strings.Contains(why, "shared_preload_libraries"): // the library itself says that, so it was loaded
		return "", nil
	case err != nil && ctx.Err() == nil && pgsession.SQLState(err) == "":
		return "the session ended while it loaded " + library, nil
	}
	return why, err
}

func load(ctx context.Context, c *pgx.Conn, library string) error {
	var statement string
	if err := c.QueryRow(ctx, "SELECT format('LOAD %L', $1::text)", library).Scan(&statement); err != nil {
		return err
	}
	_, err := c.Exec(ctx, statement)
	return err
}
