//go:build linux

package pgimport

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

func readFence(ctx context.Context, source *pgx.Conn) (fence, error) {
	return record[fence](ctx, source, `SELECT datconnlimit AS connection_limit, (SELECT split_part(s, '=', 2) FROM pg_db_role_setting, unnest(setconfig) s
		WHERE setdatabase = d.oid AND setrole = 0 AND s LIKE 'default\_transaction\_read\_only=%') AS read_only FROM pg_database d WHERE datname = current_database()`)
}

// closeStatements lock out everyone but superusers. For those, the default stops accidental writes.
// A limit of 1 does the same while the import's own sessions last.
func closeStatements(database string, limit int) []string {
	return fence{ConnectionLimit: limit, ReadOnly: "on"}.reopenStatements(database)
}

// alterTimeout bounds closing and reopening the source.
const alterTimeout = 10 * time.Second

// alterSource runs statements in one transaction, even if ctx has ended: cancelling them would
// cost the connection that can reopen the source.
func alterSource(ctx context.Context, control *pgx.Conn, statements []string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), alterTimeout)
	defer cancel()
	return execAll(ctx, control, strings.Join(statements, "; "))
}

// loginsSQL finds backends that are logging in. They hold this lock from before they check the
// connection limit until they appear in pg_stat_activity.
const loginsSQL = `SELECT virtualtransaction FROM pg_locks WHERE locktype = 'object' AND classid = 'pg_database'::regclass AND mode = 'RowExclusiveLock'
	AND objid = (SELECT oid FROM pg_database WHERE datname = current_database())`

// drain ends the clients of a closed database, and waits until they and the superusers that may write are gone.
func drain(ctx context.Context, source *pgx.Conn) error {
	logins, err := column[string](ctx, source, loginsSQL)
	for err == nil {
		if len(logins) > 0 { // later ones see the limit
			if logins, err = column[string](ctx, source, loginsSQL+" AND virtualtransaction = ANY ($1::text[])", logins); err != nil {
				break
			}
		}
		var clients []bool
		clients, err = column[bool](ctx, source, "SELECT CASE WHEN rolsuper THEN false ELSE pg_terminate_backend(pid) END FROM "+otherClientsSQL+" AND NOT "+harmlessSQL)
		if err == nil && len(clients) == 0 && len(logins) == 0 {
			return nil
		}
		time.Sleep(2 * time.Millisecond)
	}
	return fmt.Errorf("end the source's sessions: %w", err)
}

func reopenSource(ctx context.Context, s *session) error {
	st := s.store.state()
	if st.Fence == nil {
		return nil
	}
	s.setStep("reopening the source")
	c, err := s.source.connectPastFence(ctx)
	if err != nil {
		return fmt.Errorf("the source may still be closed: %w", err)
	}
	defer closeConn(c)
	if err := endOwnSessions(ctx, c, st.name()); err != nil {
		return err
	}
	return alterSource(ctx, c, st.Fence.reopenStatements(s.source.database()))
}

// undoCutover follows every cutover that did not open the target.
func undoCutover(ctx context.Context, s *session) error {
	if err := reopenSource(ctx, s); err != nil {
		return err
	}
	return s.store.update(ctx, func(st *state) { st.Phase, st.Fence = st.waitingPhase(), nil })
}
