// Package databases answers the agent's questions about users' databases and roles, and creates an
// application's.
package databases

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
)

// Databases reads and changes users' databases and roles on this server.
type Databases struct {
	*pgenv.Env
	sessions *session.Sessions
	chartApp atomic.Pointer[App]
}

// New does no I/O.
func New(en *pgenv.Env, ss *session.Sessions) *Databases {
	return &Databases{Env: en, sessions: ss}
}

// LastReplayedCommit returns the time of the last commit that a running standby has
// replayed, or the zero time if that is unknown.
func (db *Databases) LastReplayedCommit(ctx context.Context) (at time.Time) {
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	_ = db.sessions.WithNew(ctx, func(c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT pg_last_xact_replay_timestamp() WHERE pg_is_in_recovery()").Scan(&at)
	})
	return at
}
