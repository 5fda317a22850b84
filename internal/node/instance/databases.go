package instance

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
)

// databases reads and changes users' databases and roles on this server.
type databases struct {
	*env
	sessions *sessions
}

// newDatabases does no I/O.
func newDatabases(en *env, ss *sessions) *databases {
	return &databases{env: en, sessions: ss}
}

// LastReplayedCommit returns the time of the last commit that a running standby has
// replayed, or the zero time if that is unknown.
func (db *databases) LastReplayedCommit(ctx context.Context) (at time.Time) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	_ = db.sessions.withNew(ctx, func(c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT pg_last_xact_replay_timestamp() WHERE pg_is_in_recovery()").Scan(&at)
	})
	return at
}
