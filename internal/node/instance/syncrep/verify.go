package syncrep

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// canaryTimeout bounds the wait for a commit to be seen waiting.
const canaryTimeout = 10 * time.Second

// VerifyIfNeeded reports whether commits have yet to be seen waiting, and starts that
// verification. Client access must stay closed while it reports true.
func (sr *Manager) VerifyIfNeeded() bool {
	sr.mu.Lock()
	want, run := sr.config.WantedSSN(), sr.change
	sr.mu.Unlock()
	s := sr.postmaster.Current()
	if s == nil || !s.Managed || s.SyncVerified() || want == "" {
		return false
	}
	if run == nil || run.hasEnded() {
		sr.reapply(s, want, run)
	}
	return true
}

// senderBarrier tracks the walsenders that existed at a reload until each has passed its
// reload check or cannot release commits. DESIGN.md gives the argument.
type senderBarrier struct {
	open map[int32]senderProgress // walsenders that may still use old settings
}

// senderProgress is a walsender's sent_lsn and how often it has advanced.
type senderProgress struct {
	lsn   int64
	moved int
}

func newSenderBarrier() *senderBarrier { return &senderBarrier{} }

const senderSQL = `SELECT pid, coalesce(sync_priority, 0), coalesce(wait_event, ''), coalesce(sent_lsn - '0/0', 0)::bigint
	FROM pg_stat_replication JOIN pg_stat_activity USING (pid)`

func (p *senderBarrier) poll(ctx context.Context, c *pgx.Conn) (done bool, err error) {
	r, err := c.Query(ctx, senderSQL)
	if err != nil {
		return false, err
	}
	rows, err := pgx.CollectRows(r, func(row pgx.CollectableRow) (x senderRow, err error) {
		err = row.Scan(&x.pid, &x.priority, &x.wait, &x.sent)
		return x, err
	})
	if err != nil {
		return false, err
	}
	return p.update(rows), nil
}

type senderRow struct {
	pid      int32
	priority int32
	wait     string
	sent     int64
}

// update takes a new sample and reports whether all walsenders have passed.
func (p *senderBarrier) update(rows []senderRow) bool {
	first := p.open == nil
	if first {
		p.open = map[int32]senderProgress{}
		for _, r := range rows {
			p.open[r.pid] = senderProgress{lsn: r.sent}
		}
	}
	here := map[int32]senderRow{}
	for _, r := range rows {
		here[r.pid] = r
	}
	for pid, was := range p.open {
		r, ok := here[pid]
		if ok && r.sent != was.lsn {
			was = senderProgress{lsn: r.sent, moved: was.moved + 1}
			p.open[pid] = was
		}
		if !ok || r.priority == 0 || r.wait == "WalSenderMain" || was.moved >= 2 {
			delete(p.open, pid)
		}
	}
	return len(p.open) == 0
}

// canary commits WAL messages until one is seen waiting for standbys, then terminates that
// session.
func (sr *Manager) canary(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, canaryTimeout)
	defer cancel()
	var last error
	err := wait.Until(ctx, 2*time.Millisecond, func() (seen bool) {
		last = sr.sessions.WithNew(ctx, func(watch *pgx.Conn) (err error) {
			for !seen && err == nil { // retry until the checkpointer has enabled waiting
				seen, err = sr.oneCanary(ctx, watch)
				if !seen {
					wait.Sleep(ctx, 2*time.Millisecond)
				}
			}
			return err
		})
		return seen
	})
	if err != nil {
		return errors.Join(errors.New("synchronous replication is not in effect: test commits do not wait"), last)
	}
	return nil
}

func (sr *Manager) oneCanary(ctx context.Context, watch *pgx.Conn) (seen bool, err error) {
	c, err := sr.sessions.Connect(ctx, "synchronous_commit", "on", "log_min_messages", "fatal")
	if err != nil {
		return false, err
	}
	returned := make(chan struct{})
	pid := c.PgConn().PID()
	commit, giveUp := context.WithCancel(ctx)
	go func() {
		defer close(returned)
		_, _ = c.Exec(commit, "SELECT pg_logical_emit_message(true, 'holdfast', 'canary')")
	}()
	defer func() {
		if seen {
			_, _ = watch.Exec(ctx, "SELECT pg_terminate_backend($1)", int32(pid))
		}
		giveUp()
		<-returned
		session.Close(c)
	}()
	err = wait.Until(ctx, time.Millisecond, func() bool {
		select {
		case <-returned:
			return true
		default:
		}
		var event string
		if err := watch.QueryRow(ctx, "SELECT coalesce(wait_event, '') FROM pg_stat_activity WHERE pid = $1", int32(pid)).Scan(&event); err != nil {
			return watch.IsClosed()
		}
		seen = event == "SyncRep"
		return seen
	})
	if err == nil && !seen && watch.IsClosed() {
		err = errors.New("monitoring connection lost")
	}
	return seen, err
}

// CanaryTask answers once a test commit is seen to wait for standbys.
func (sr *Manager) CanaryTask(id uint64) worker.Task {
	return worker.Task{ID: id, Rest: func(ctx context.Context) cluster.Done {
		if err := sr.canary(ctx); err != nil {
			return cluster.Done{Why: err.Error()}
		}
		return cluster.Done{OK: true}
	}}
}
