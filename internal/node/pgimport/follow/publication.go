package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/session"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Publish lists the tables, because FOR ALL TABLES needs a superuser and would include keyless ones.
func Publish(ctx context.Context, c *pgx.Conn, name string) error {
	tables, err := catalog.ListTables(ctx, c, name)
	if err != nil {
		return err
	}
	routes, err := catalog.RouteTables(ctx, c, tables)
	if err != nil {
		return err
	}
	statements := []string{"CREATE PUBLICATION " + pgsql.Ident(name)}
	for batch := range slices.Chunk(catalog.TableNames(routes[catalog.Replicated]), 100) { // few locks at a time
		statements = append(statements, "ALTER PUBLICATION "+pgsql.Ident(name)+" ADD TABLE ONLY "+strings.Join(batch, ", ONLY "))
	}
	return pgsql.Exec(ctx, c, statements...)
}

// SplitTables separates the tables that the subscription keeps current from all others.
func SplitTables(ctx context.Context, p connect.Pair, name string) (streamed, others []catalog.Table, err error) {
	tables, err := catalog.ListTables(ctx, p.Source, name)
	if err != nil {
		return nil, nil, err
	}
	subscribed, err := pgsql.Column[string](ctx, p.Target, `SELECT `+catalog.RelationNameSQL+` FROM `+
		catalog.UserRelationsSQL+` JOIN pg_subscription_rel ON srrelid = c.oid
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

// Unsubscribe drops the subscription without contacting the source.
func Unsubscribe(ctx context.Context, s *session.Session) error {
	admin, err := s.Member.Connect(ctx, "postgres", nil)
	if err != nil {
		return err
	}
	defer pgsql.Close(admin)
	name := s.Store.State().Name()
	databases, err := pgsql.Column[string](ctx, admin, "SELECT datname::text FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE subname = $1", name)
	if err != nil || len(databases) == 0 {
		return err
	}
	c, err := s.Member.Connect(ctx, databases[0], nil)
	if err != nil {
		return err
	}
	defer pgsql.Close(c)
	alter := "ALTER SUBSCRIPTION " + pgsql.Ident(name)
	return pgsql.ExecWithoutTriggers(ctx, c, alter+" DISABLE", alter+" SET (slot_name = NONE)", "DROP SUBSCRIPTION "+pgsql.Ident(name))
}

// DropSlotAndPublication drops the slot, and the publication if c is in its database.
func DropSlotAndPublication(ctx context.Context, c *pgx.Conn, st state.State) error {
	if err := EndOwnSessions(ctx, c, st.Name()); err != nil || st.Offline {
		return err
	}
	if err := pgsql.Exec(ctx, c, DropSlotSQL(st.Name()), DropPublicationSQL(st.Name())); err != nil {
		return fmt.Errorf("drop the slot and the publication: %w", err)
	}
	return nil
}

// EndOwnSessions ends what earlier attempts left running, so that none of their statements comes late.
func EndOwnSessions(ctx context.Context, c *pgx.Conn, name string) error {
	return wait.Retry(ctx, 30*time.Second, 20*time.Millisecond, func() error {
		left, err := pgsql.Column[bool](ctx, c, `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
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

func DropSlotSQL(name string) string {
	return "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = " + pgsql.Literal(name)
}

func DropPublicationSQL(name string) string { return "DROP PUBLICATION IF EXISTS " + pgsql.Ident(name) }
