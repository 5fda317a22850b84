package syncrep

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
)

// SendersSQL reports 0 until a standby's first reply. Its positions are NULL then, and least()
// alone would return what was only sent.
const SendersSQL = `SELECT pid, application_name, usename = 'holdfast_replication', state = 'streaming', coalesce(least(coalesce(flush_lsn, '0/0'), sent_lsn) - '0/0', 0)::bigint,
	state = 'streaming' AND coalesce(flush_lsn > sent_lsn, false), coalesce(least(coalesce(write_lsn, '0/0'), sent_lsn) - '0/0', 0)::bigint
	FROM pg_stat_replication WHERE usename IS NOT NULL`

// Walsender is one row of SendersSQL.
type Walsender struct {
	pid        int32
	name       string
	memberRole bool // connected as pgname.RoleReplication
	streaming  bool
	flush      int64
	written    int64
	diverged   bool // reports more than it was sent, so it has WAL of another timeline
}

// ScanSender reads one row of SendersSQL.
func ScanSender(r pgx.CollectableRow) (x Walsender, err error) {
	err = r.Scan(&x.pid, &x.name, &x.memberRole, &x.streaming, &x.flush, &x.diverged, &x.written)
	return x, err
}

// CheckSenders maps walsenders to members. It terminates those that Postgres would wrongly
// count: a member's name under another role, or a standby with WAL past the fork.
func (sr *Manager) CheckSenders(ctx context.Context, c *pgx.Conn, all []Walsender) ([]cluster.Sender, error) {
	var out []cluster.Sender
	for _, x := range all {
		s := cluster.Sender{Streaming: x.streaming, Flush: cluster.LSN(x.flush), Flushed: cluster.LSN(x.flush), Received: cluster.LSN(x.written)}
		s.Member, s.Named = pgname.ParseMember(sr.Cluster, x.name)
		if s.Named && !x.memberRole {
			sr.Log.Error("terminating walsender of a non-member that uses a member's name", "name", x.name, "pid", x.pid)
			if _, err := c.Exec(ctx, "SELECT pg_terminate_backend($1)", x.pid); err != nil {
				return nil, err
			}
		}
		if x.diverged && x.memberRole { // logical subscribers may legitimately be ahead
			sr.Log.Error("terminating walsender of a diverged standby", "name", x.name, "pid", x.pid)
			if _, err := c.Exec(ctx, "SELECT pg_terminate_backend($1)", x.pid); err != nil {
				return nil, err
			}
			continue
		}
		out = append(out, s)
	}
	return out, nil
}

// TerminateSenders ends the walsenders under a member's name.
func (sr *Manager) TerminateSenders(x cluster.EndSenders) worker.Task {
	return worker.Task{Rest: func(ctx context.Context) cluster.Done {
		ctx, cancel := context.WithTimeout(ctx, 2*session.ConnectTimeout)
		defer cancel()
		err := sr.sessions.Exec(ctx, "SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE application_name = $1", pgname.Member(sr.Cluster, x.Member))
		if err != nil {
			sr.Log.Error("cannot terminate walsenders", "member", x.Member, "error", err)
		}
		sr.PollNow()
		return cluster.Done{OK: err == nil}
	}}
}
