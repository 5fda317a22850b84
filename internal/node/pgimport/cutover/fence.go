package cutover

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/follow"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/session"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
)

func readFence(ctx context.Context, source *pgx.Conn) (state.Fence, error) {
	return pgsql.Record[state.Fence](ctx, source,
		`SELECT datconnlimit AS connection_limit, (SELECT split_part(s, '=', 2) FROM pg_db_role_setting, unnest(setconfig) s
		WHERE setdatabase = d.oid AND setrole = 0 AND s LIKE 'default\_transaction\_read\_only=%') AS read_only `+
			`FROM pg_database d WHERE datname = current_database()`)
}

// closeStatements lock out everyone but superusers. For those, the default stops accidental writes.
// A limit of 1 does the same while the import's own sessions last.
func closeStatements(database string, limit int) []string {
	return state.Fence{ConnectionLimit: limit, ReadOnly: "on"}.ReopenStatements(database)
}

// alterTimeout bounds closing and reopening the source.
const alterTimeout = 10 * time.Second

// alterSource runs statements in one transaction, even if ctx has ended: cancelling them would
// cost the connection that can reopen the source.
func alterSource(ctx context.Context, control *pgx.Conn, statements []string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), alterTimeout)
	defer cancel()
	return pgsql.Exec(ctx, control, strings.Join(statements, "; "))
}

// loginsSQL finds backends that are logging in. They hold this lock from before they check the
// connection limit until they appear in pg_stat_activity.
const loginsSQL = `SELECT virtualtransaction FROM pg_locks WHERE locktype = 'object' AND classid = 'pg_database'::regclass AND mode = 'RowExclusiveLock'
	AND objid = (SELECT oid FROM pg_database WHERE datname = current_database())`

// drain ends the clients of a closed database, and waits until they and the superusers that may write are gone.
func drain(ctx context.Context, source *pgx.Conn) error {
	logins, err := pgsql.Column[string](ctx, source, loginsSQL)
	for err == nil {
		if len(logins) > 0 { // later ones see the limit
			if logins, err = pgsql.Column[string](ctx, source, loginsSQL+" AND virtualtransaction = ANY ($1::text[])", logins); err != nil {
				break
			}
		}
		var clients []bool
		clients, err = pgsql.Column[bool](ctx, source,
			"SELECT CASE WHEN rolsuper THEN false ELSE pg_terminate_backend(pid) END FROM "+otherClientsSQL+" AND NOT "+harmlessSQL)
		if drained := len(clients) == 0 && len(logins) == 0; err == nil && drained {
			return nil
		}
		time.Sleep(2 * time.Millisecond)
	}
	return fmt.Errorf("end the source's sessions: %w", err)
}

// ReopenSource restores the settings that a cutover has stored, if any.
func ReopenSource(ctx context.Context, s *session.Session) error {
	st := s.Store.State()
	if st.Fence == nil {
		return nil
	}
	s.SetStep("reopening the source")
	c, err := s.Source.ConnectPastFence(ctx)
	if err != nil {
		return fmt.Errorf("the source may still be closed: %w", err)
	}
	defer pgsql.Close(c)
	if err := follow.EndOwnSessions(ctx, c, st.Name()); err != nil {
		return err
	}
	return alterSource(ctx, c, st.Fence.ReopenStatements(s.Source.Database()))
}

// Undo reopens the source and resumes replication, after a cutover that did not open the target.
func Undo(ctx context.Context, s *session.Session) error {
	if err := ReopenSource(ctx, s); err != nil {
		return err
	}
	return s.Store.Update(ctx, func(st *state.State) { st.Phase, st.Fence = st.WaitingPhase(), nil })
}
