//go:build linux

package pgimport

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// publish lists the tables, because FOR ALL TABLES needs a superuser and would include keyless ones.
func publish(ctx context.Context, c *pgx.Conn, name string) error {
	tables, err := listTables(ctx, c, name)
	if err != nil {
		return err
	}
	routes, err := routeTables(ctx, c, tables)
	if err != nil {
		return err
	}
	statements := []string{"CREATE PUBLICATION " + ident(name)}
	for batch := range slices.Chunk(tableNames(routes[replicated]), 100) { // few locks at a time
		statements = append(statements, "ALTER PUBLICATION "+ident(name)+" ADD TABLE ONLY "+strings.Join(batch, ", ONLY "))
	}
	return execAll(ctx, c, statements...)
}

// splitTables separates the tables that the subscription keeps current from all others.
func splitTables(ctx context.Context, p pair, name string) (streamed, others []table, err error) {
	tables, err := listTables(ctx, p.source, name)
	if err != nil {
		return nil, nil, err
	}
	subscribed, err := column[string](ctx, p.target, `SELECT `+relationNameSQL+` FROM `+userRelationsSQL+` JOIN pg_subscription_rel ON srrelid = c.oid
		JOIN pg_subscription s ON s.oid = srsubid WHERE subname = $1 AND srsubstate = 'r'`, name)
	slices.Sort(subscribed)
	for _, t := range tables {
		if _, found := slices.BinarySearch(subscribed, t.Name); found && t.Published {
			streamed = append(streamed, t)
		} else {
			others = append(others, t)
		}
	}
	return streamed, others, err
}

// unsubscribe drops the subscription without contacting the source.
func unsubscribe(ctx context.Context, s *session) error {
	admin, err := s.host.connect(ctx, "postgres", nil)
	if err != nil {
		return err
	}
	defer closeConn(admin)
	name := s.store.state().name()
	databases, err := column[string](ctx, admin, "SELECT datname::text FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE subname = $1", name)
	if err != nil || len(databases) == 0 {
		return err
	}
	c, err := s.host.connect(ctx, databases[0], nil)
	if err != nil {
		return err
	}
	defer closeConn(c)
	alter := "ALTER SUBSCRIPTION " + ident(name)
	return execQuietly(ctx, c, alter+" DISABLE", alter+" SET (slot_name = NONE)", "DROP SUBSCRIPTION "+ident(name))
}

// releaseSource drops the slot, and the publication if c is in its database.
func releaseSource(ctx context.Context, c *pgx.Conn, st state) error {
	if err := endOwnSessions(ctx, c, st.name()); err != nil || st.Offline {
		return err
	}
	if err := execAll(ctx, c, dropSlotSQL(st.name()), dropPublicationSQL(st.name())); err != nil {
		return fmt.Errorf("drop the slot and the publication: %w", err)
	}
	return nil
}

// endOwnSessions ends what earlier attempts left running, so that none of their statements comes late.
func endOwnSessions(ctx context.Context, c *pgx.Conn, name string) error {
	return wait.Retry(ctx, 30*time.Second, 20*time.Millisecond, func() error {
		left, err := column[bool](ctx, c, `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
			WHERE usename = session_user AND application_name = $1 AND pid <> pg_backend_pid()`, name)
		if c.IsClosed() {
			return nil // the caller's next statement fails
		}
		if err == nil && len(left) > 0 {
			err = errors.New("earlier sessions of the import on the source do not end")
		}
		return err
	})
}

func dropSlotSQL(name string) string {
	return "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = " + literal(name)
}

func dropPublicationSQL(name string) string { return "DROP PUBLICATION IF EXISTS " + ident(name) }
