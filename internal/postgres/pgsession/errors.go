package pgsession

import (
	"errors"

	"github.com/jackc/pgx/v5/pgconn"
)

// SQLState returns the code of the server's error in err, or "".
func SQLState(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Code
	}
	return ""
}
