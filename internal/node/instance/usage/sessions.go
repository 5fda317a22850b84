package usage

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// activeSQL leaves out the queries, whose text may hold secrets. Parallel workers count for their session.
const activeSQL = `SELECT format('%s of role %I in database %I (application %s, from %s, %s)', count(*), usename, datname,
		coalesce(nullif(application_name, ''), 'unnamed'), coalesce(host(client_addr), 'the local socket'),
		CASE count(*) WHEN 1 THEN 'PID ' ELSE 'oldest PIDs ' END || array_to_string((array_agg(pid ORDER BY query_start))[1:3], ', '))
	FROM pg_stat_activity WHERE backend_type = 'client backend' AND state = 'active' AND usename IS NOT NULL AND pid <> pg_backend_pid() AND split_part(application_name, '.', 1) <> $1
	GROUP BY usename, datname, application_name, client_addr ORDER BY count(*) DESC LIMIT 3`

// ActiveSessions describes the largest groups of sessions that run a query, except those of one
// application and of its parts, whose names follow a dot.
func ActiveSessions(ctx context.Context, conn *pgx.Conn, except string) (string, error) {
	rows, _ := conn.Query(ctx, activeSQL, except)
	groups, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return "", fmt.Errorf("list the active sessions: %w", err)
	}
	return strings.Join(groups, ", "), nil
}
