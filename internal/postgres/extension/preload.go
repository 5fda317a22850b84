package extension

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// preload is a list of libraries that ALTER DATABASE or ALTER ROLE makes sessions load.
type preload struct {
	Setting, Libraries string
	Database           string // empty for all
	Whose              string
}

// preloadsSQL returns each list once per database. plpgsql is part of the server.
const preloadsSQL = `SELECT name, libraries, coalesce(datname::text, ''),
	min(coalesce(nullif(concat_ws(' in ', 'role ' || quote_ident(rolname), 'database ' || quote_ident(datname)), ''), 'all roles'))
FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase LEFT JOIN pg_authid r ON r.oid = setrole,
	unnest(setconfig) c, split_part(c, '=', 1) name, substr(c, length(name) + 2) libraries
WHERE name IN ('session_preload_libraries', 'local_preload_libraries') AND libraries NOT IN ('', 'plpgsql')
	AND coalesce(datallowconn AND datconnlimit <> -2, true) AND coalesce(rolcanlogin, true)
GROUP BY 1, 2, 3 ORDER BY 3, 1, 2`

// loadErrors are the SQLSTATEs of a login whose libraries do not load.
var loadErrors = []string{"58P01", "XX000", "42501", "55000"}

// LoadError returns Postgres's message if a login failed because a library does not load, or "".
func LoadError(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && slices.Contains(loadErrors, e.Code) {
		return e.Message
	}
	return ""
}

// FailingPreload logs in with the libraries that databases and roles preload, and describes the
// first such login that fails. c is a superuser's connection to a server on this host.
func FailingPreload(ctx context.Context, c *pgx.Conn) (string, error) {
	rows, _ := c.Query(ctx, preloadsSQL)
	preloads, err := pgx.CollectRows(rows, pgx.RowToStructByPos[preload])
	if err != nil || len(preloads) == 0 {
		return "", err
	}
	var h host
	if err := c.QueryRow(ctx, librariesSQL).Scan(&h.libdir, &h.libraryPath); err != nil {
		return "", err
	}
	var errs []error
	for _, p := range preloads {
		why, err := h.tryPreload(ctx, c.Config(), p)
		if why != "" {
			return fmt.Sprintf("logins fail for %s, because a library in %s does not load: %s", p.Whose, p.Setting, why), nil
		}
		errs = append(errs, err)
	}
	return "", errors.Join(errs...)
}

func (h host) tryPreload(ctx context.Context, cfg *pgx.ConnConfig, p preload) (string, error) {
	for name := range strings.SplitSeq(p.Libraries, ",") {
		if name = strings.Trim(name, `" `); p.Setting == "local_preload_libraries" && !strings.Contains(name, "/") {
			name = "$libdir/plugins/" + name
		}
		if h.libraryFault(name) == damaged {
			return name + " is damaged", nil
		}
	}
	cfg.RuntimeParams[p.Setting] = p.Libraries
	if p.Database != "" {
		cfg.Database = p.Database
	}
	cfg.RuntimeParams["application_name"] += ".preload" // the agent ends its own sessions in other databases
	c, err := pgsession.Open(ctx, cfg)
	if err != nil {
		return LoadError(err), err
	}
	_ = c.Close(ctx)
	return "", nil
}
