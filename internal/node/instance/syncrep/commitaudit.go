package syncrep

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
)

// CommitAudit finds settings under which a failover can lose commits, and corrects the one that PostgreSQL chooses by itself.
type CommitAudit struct {
	*pgenv.Env
	postmaster *postmaster.Postmaster
	sessions   *session.Sessions

	mu        sync.Mutex
	lowered   []string
	loweredAt time.Time
	loweredOf *postmaster.Server
}

// NewCommitAudit does no I/O.
func NewCommitAudit(en *pgenv.Env, pm *postmaster.Postmaster, ss *session.Sessions) *CommitAudit {
	return &CommitAudit{Env: en, postmaster: pm, sessions: ss}
}

// loweredSQL lists roles, databases and subscriptions with a weakened synchronous_commit;
// session settings are not visible. The subscription of `holdfast import` confirms only replicated changes.
const loweredSQL = `SELECT CASE WHEN setrole <> 0 AND setdatabase <> 0 THEN format('role %s in database %s', coalesce(rolname, setrole::text), coalesce(datname, setdatabase::text))
		WHEN setrole <> 0 THEN format('role %s', coalesce(rolname, setrole::text))
		WHEN setdatabase <> 0 THEN format('database %s', coalesce(datname, setdatabase::text)) ELSE 'all roles' END || ': ' || value
	FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole LEFT JOIN pg_database d ON d.oid = setdatabase,
		unnest(setconfig) c, split_part(c, '=', 2) value
	WHERE lower(split_part(c, '=', 1)) = 'synchronous_commit' AND lower(value) NOT IN ('on', 'true', 'yes', '1', 'remote_apply')
	UNION ALL SELECT format('subscription %s in database %s: %s', subname, datname, subsynccommit) FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
	WHERE subenabled AND subname !~ '^holdfast_import_' AND lower(subsynccommit) NOT IN ('on', 'true', 'yes', '1', 'remote_apply') ORDER BY 1`

const unsafeSubscriptionsSQL = `SELECT datname::text, subname::text FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
	WHERE subsynccommit = 'off' AND subname !~ '^holdfast_import_' AND datallowconn`

// secureSubscriptions makes subscriptions wait for the standbys. With PostgreSQL's default, off, they
// confirm changes that the next primary may lack, and that the publisher never sends again.
func (au *CommitAudit) secureSubscriptions(ctx context.Context, c *pgx.Conn) error {
	rows, _ := c.Query(ctx, unsafeSubscriptionsSQL)
	all, err := pgx.CollectRows(rows, pgx.RowToStructByPos[subscription])
	if err != nil {
		return fmt.Errorf("list the subscriptions: %w", err)
	}
	for _, s := range all {
		if err := s.secure(ctx, c); err != nil {
			au.Log.Warn("cannot set synchronous_commit of a subscription", "subscription", s.Name, "database", s.Database, "error", err)
			continue
		}
		au.Log.Info("set synchronous_commit of a subscription to on", "subscription", s.Name, "database", s.Database)
	}
	return nil
}

type subscription struct{ Database, Name string }

func (s subscription) secure(ctx context.Context, like *pgx.Conn) error {
	c, err := session.ConnectToInspect(ctx, like, s.Database)
	if err != nil {
		return err
	}
	defer session.Close(c)
	_, err = c.Exec(ctx, "ALTER SUBSCRIPTION "+pgx.Identifier{s.Name}.Sanitize()+" SET (synchronous_commit = on)")
	return err
}

// AuditInterval is long because the settings rarely change. Tests shorten it.
var AuditInterval = 10 * time.Second

// RefreshIfDue runs the audit in the background, because it reads tables and must not block a
// poll. It skips the first interval of a new primary.
func (au *CommitAudit) RefreshIfDue(s *postmaster.Server) {
	au.mu.Lock()
	defer au.mu.Unlock()
	if au.loweredOf != s {
		au.lowered, au.loweredAt, au.loweredOf = nil, time.Now(), s
	}
	if time.Since(au.loweredAt) < AuditInterval || au.Lifetime.Err() != nil {
		return
	}
	au.loweredAt = time.Now()
	au.Background.Go(func() {
		ctx, cancel := context.WithTimeout(au.Lifetime, 2*session.ConnectTimeout)
		defer cancel()
		var all []string
		err := au.sessions.WithNew(ctx, func(c *pgx.Conn) error {
			if err := au.secureSubscriptions(ctx, c); err != nil {
				return err
			}
			rows, err := c.Query(ctx, loweredSQL)
			if err != nil {
				return err
			}
			all, err = pgx.CollectRows(rows, pgx.RowTo[string])
			return err
		})
		if err != nil {
			au.Log.Debug("cannot check synchronous_commit overrides", "error", err)
			return
		}
		au.mu.Lock()
		defer au.mu.Unlock()
		if au.loweredOf == s {
			au.lowered = all
		}
	})
}

// Findings returns the last result for the running server.
func (au *CommitAudit) Findings() []string {
	s := au.postmaster.Current()
	au.mu.Lock()
	defer au.mu.Unlock()
	if s == nil || au.loweredOf != s {
		return nil
	}
	return au.lowered
}
