package clustertest

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// SuperuserDSN connects to a database of this node over its local socket.
func (n *Node) SuperuserDSN(database string) string {
	return fmt.Sprintf("host=%s port=%d user=holdfast dbname=%s", n.RunDir(), n.c.Port, database)
}

// AppDSN connects to this node as the application.
func (n *Node) AppDSN() string {
	return fmt.Sprintf("host=%s port=%d user=%s dbname=%[3]s password=%s sslmode=require", n.Host, n.c.Port, AppUser, AppPassword)
}

// Query runs statements as the superuser in one session, and returns the first column
// of the last one's rows as text.
func (n *Node) Query(database string, statements ...string) (column []string, err error) {
	return n.queryWithin(Timeout, database, statements...)
}

func (n *Node) queryWithin(timeout time.Duration, database string, statements ...string) (column []string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, err := pgconn.Connect(ctx, n.SuperuserDSN(database))
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close(ctx) }()
	for _, sql := range statements {
		results, err := conn.Exec(ctx, sql).ReadAll()
		for lostCatalogRace(err) {
			results, err = conn.Exec(ctx, sql).ReadAll()
		}
		if err != nil {
			return nil, fmt.Errorf("%s on %s: %w", sql, n.Name, err)
		}
		column = nil
		for _, row := range results[len(results)-1].Rows {
			column = append(column, string(row[0]))
		}
	}
	return column, nil
}

// lostCatalogRace reports whether a statement collided with the agent's repair of the same
// role or database. Postgres has no SQLSTATE for that.
func lostCatalogRace(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && (e.Routine == "simple_heap_update" || e.Routine == "simple_heap_delete")
}

// Exec is Query for statements that must succeed. It returns the first value, if any.
func (n *Node) Exec(database string, statements ...string) string {
	n.c.t.Helper()
	column, err := n.Query(database, statements...)
	n.c.must(err)
	if len(column) == 0 {
		return ""
	}
	return column[0]
}
