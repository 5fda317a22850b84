package instance

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// promoter turns a detached standby into a primary.
type promoter struct {
	*env
	data       *dataDirectory
	serverLog  *serverLog
	walFiles   *walFiles
	postmaster *postmaster
	sessions   *sessions
	walCache   *walCache
	lifecycle  *lifecycle

	restartedFor cluster.LSN // the fork before which replay stood still
}

// newPromoter does no I/O.
func newPromoter(en *env, data *dataDirectory, serverLog *serverLog, walFiles *walFiles, pm *postmaster,
	ss *sessions, walCache *walCache, lc *lifecycle) *promoter {
	return &promoter{env: en, data: data, serverLog: serverLog, walFiles: walFiles, postmaster: pm,
		sessions: ss, walCache: walCache, lifecycle: lc}
}

// replayStallTimeout is how long replay may stand still before a promotion gives up.
const replayStallTimeout = 30 * time.Second

// promote replays to fork, starts timeline t and returns the new history. If the old primary raised
// a limit just before it failed, the standby restarts with the new value first.
func (pr *promoter) promote(ctx context.Context, w *lease, t cluster.Timeline, fork cluster.LSN) ([]cluster.Branch, error) {
	if !pr.postmaster.limitsTooLow() {
		if h, err := pr.promoteOnce(ctx, w, t, fork); err == nil || !pr.postmaster.limitsTooLow() {
			return h, err
		}
	}
	pr.log.Info("restarting Postgres with the previous primary's limits before promotion")
	if err := pr.postmaster.terminate(ctx, 0); err != nil {
		return nil, err
	}
	return pr.promoteOnce(ctx, w, t, fork)
}

func (pr *promoter) promoteOnce(ctx context.Context, w *lease, t cluster.Timeline, fork cluster.LSN) ([]cluster.Branch, error) {
	took := newStopwatch()
	defer func() { pr.log.Info("promotion timings", took.args()...) }()
	if pr.postmaster.current() == nil {
		if err := pr.lifecycle.startStandby(ctx, func(wal.Report) error { return nil }); err != nil {
			return nil, err
		}
	} else if err := pr.drainClients(ctx); err != nil {
		return nil, err
	}
	took.lap("disconnect")
	ctl, err := wal.ReadControl(pr.cfg.DataDir)
	if err != nil {
		return nil, err
	}
	if ctl.State == wal.InProduction {
		return nil, errors.New("the server is already a primary")
	}
	rep, err := pr.replayTo(ctx, w, fork)
	took.lap("replay")
	if err != nil {
		return nil, err
	}
	own := rep.History[len(rep.History)-1].Timeline
	if own >= t {
		return nil, fmt.Errorf("cannot promote from timeline %d to timeline %d", own, t)
	}
	begun, err := pr.walFiles.startedAbove(own)
	if err != nil {
		return nil, err
	}
	if begun { // the server may target that timeline, and only a restart resets the target
		if err := pr.postmaster.terminate(ctx, 0); err != nil {
			return nil, err
		}
		if err := pr.lifecycle.startStandby(ctx, func(wal.Report) error { return nil }); err != nil {
			return nil, err
		}
		took.lap("restart")
		if rep, err = pr.replayTo(ctx, w, fork); err != nil {
			return nil, err
		}
	}
	flushed, err := pr.walFiles.reserveTimelines(rep.History, t)
	took.lap("reserve")
	if err != nil {
		return nil, err
	}
	if err := pr.data.signalStandby(); err != nil { // Postgres exits if it cannot remove the file
		return nil, err
	}
	if err := pr.endRecovery(ctx, w); err != nil {
		return nil, err
	}
	took.lap("end_recovery")
	h, err := pr.walFiles.checkPromoted(rep.History, t, fork)
	return h, errors.Join(err, flushed())
}

// replayTo waits until all up to fork is replayed, and refuses where WAL ends
// elsewhere or cannot be replayed.
func (pr *promoter) replayTo(ctx context.Context, w *lease, fork cluster.LSN) (wal.Report, error) {
	c, err := pr.sessions.ensureConn(ctx, w)
	if err != nil {
		// Postgres replays all local WAL before it ends recovery, so the files alone can decide.
		pr.log.Warn("promoting without an SQL connection", "error", err)
		if s := pr.postmaster.current(); s != nil { // its settings could not be checked either
			if err := pr.postmaster.clearSyncVerified(s); err != nil {
				return wal.Report{}, err
			}
		}
		rep, err := pr.walCache.scan(ctx, serverWAL{running: true}, scanVerified)
		if err != nil {
			return rep, err
		}
		return rep, checkEndsAt(rep, fork)
	}
	s, err := queryStandby(ctx, c)
	if err != nil {
		return wal.Report{}, err
	}
	rep, err := pr.walCache.scan(ctx, s, scanVerified)
	if err != nil {
		return rep, err
	}
	if err := checkEndsAt(rep, fork); err != nil {
		return rep, err
	}
	last, since := s.replayed, time.Now()
	for s.replayed < fork {
		pr.postmaster.wakeReplay()
		if _, err := c.Exec(ctx, "SELECT pg_wal_replay_resume() WHERE pg_is_wal_replay_paused()"); err != nil {
			return rep, fmt.Errorf("resume replay: %w", err)
		}
		if !wait.Sleep(ctx, 2*time.Millisecond) {
			return rep, context.Cause(ctx)
		}
		if s, err = queryStandby(ctx, c); err != nil {
			return rep, err
		}
		if s.replayed > last {
			last, since = s.replayed, time.Now()
		}
		if time.Since(since) > replayStallTimeout {
			if pr.restartedFor != fork { // only once, since one record can take that long
				pr.restartedFor = fork
				pr.log.Warn("replay stands still; restarting Postgres for the promotion")
				_ = pr.postmaster.terminate(ctx, 0) // the next attempt reports a failure
			}
			return rep, fmt.Errorf("replay is stalled at %s, before %s: see the Postgres log", wal.Text(s.replayed), wal.Text(fork))
		}
	}
	if s.replayed > fork {
		return rep, fmt.Errorf("replay has reached %s, past the promotion point %s", wal.Text(s.replayed), wal.Text(fork))
	}
	return rep, nil
}

// checkpointForRewind runs the checkpoint that pg_rewind needs on its source. Before version
// 15 the rewind role cannot request it, and the automatic one takes minutes.
func (pr *promoter) checkpointForRewind() {
	if pr.major >= 15 {
		return
	}
	pr.wg.Go(func() {
		if !wait.Sleep(pr.ctx, time.Second) { // let the first commits go ahead
			return
		}
		err := pr.sessions.withNew(pr.ctx, func(c *pgx.Conn) error { _, err := c.Exec(pr.ctx, "CHECKPOINT"); return err })
		if err != nil && pr.ctx.Err() == nil {
			pr.log.Warn("checkpoint after promotion failed, other nodes may need a reclone", "error", err)
		}
	})
}

func checkEndsAt(rep wal.Report, fork cluster.LSN) error {
	switch {
	case rep.Replayable < rep.End:
		return fmt.Errorf("WAL cannot be replayed past %s: %s", wal.Text(rep.Replayable), rep.Why)
	case rep.End != fork:
		return fmt.Errorf("WAL ends at %s, expected %s", wal.Text(rep.End), wal.Text(fork))
	}
	return nil
}

// endRecovery tells the server to end recovery, as pg_ctl does, and waits until it has.
func (pr *promoter) endRecovery(ctx context.Context, w *lease) error {
	s := pr.postmaster.current()
	if s == nil {
		return errNotRunning
	}
	path := filepath.Join(pr.cfg.DataDir, "promote")
	defer func() { _ = remove(path) }()
	for asked := (time.Time{}); ; {
		if time.Since(asked) > time.Second { // a starting server removes the file
			asked = time.Now()
			pr.postmaster.stopSlotSync(s)
			err := pr.user.as(func() error {
				f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
				if err != nil {
					return err
				}
				return f.Close()
			})
			if err == nil {
				err = proc.Signal(s.Process, syscall.SIGUSR1)
			}
			if err != nil && !s.hasExited() {
				return fmt.Errorf("promote: %w", err)
			}
		}
		select {
		case <-s.exited:
			return fmt.Errorf("postgres exited during promotion: %s", pr.serverLog.fatalMessage(s))
		default:
		}
		ctl, err := wal.ReadControl(pr.cfg.DataDir)
		if err == nil && ctl.State == wal.InProduction {
			return pr.awaitOutOfRecovery(ctx, w)
		}
		if !wait.Sleep(ctx, 4*time.Millisecond) {
			return context.Cause(ctx)
		}
	}
}

// awaitOutOfRecovery waits until sessions see the promotion, shortly after pg_control shows
// it.
func (pr *promoter) awaitOutOfRecovery(ctx context.Context, w *lease) error {
	waiting, end := context.WithTimeout(ctx, queryTimeout)
	defer end()
	c, err := pr.sessions.ensureConn(waiting, w)
	for sqlState(err) == cannotConnectNow && wait.Sleep(waiting, 2*time.Millisecond) { // the standby was refusing connections
		c, err = pr.sessions.ensureConn(waiting, w)
	}
	if err != nil {
		pr.log.Warn("cannot connect after promotion", "error", err)
		return nil
	}
	for {
		s, err := queryStandby(ctx, c)
		if err != nil || !s.recovering {
			return err
		}
		if !wait.Sleep(ctx, time.Millisecond) {
			return context.Cause(ctx)
		}
	}
}

// rejectedConnLifetime is the longest that a rejected connection's backend lives.
const rejectedConnLifetime = 15 * time.Millisecond

// drainClients terminates the standby's client sessions, so that none carries over to the
// primary. The caller has closed client access. It does not wait for connections that are
// being rejected.
func (pr *promoter) drainClients(ctx context.Context) error {
	seen := map[proc.Process]time.Time{}
	first := true
	return wait.Until(ctx, 4*time.Millisecond, func() bool {
		s := pr.postmaster.current()
		if s == nil {
			return true
		}
		left := 0
		for _, p := range proc.Children(pr.cfg.DataDir, s.PID) {
			if !isClient(p) {
				continue
			}
			_ = proc.Signal(p, syscall.SIGTERM)
			p.Title = ""
			if _, known := seen[p]; !known && !first {
				seen[p] = time.Now()
			} else if first {
				seen[p] = time.Time{} // it may be authenticated
			}
			if time.Since(seen[p]) > rejectedConnLifetime {
				left++
			}
		}
		first = false
		return left == 0
	})
}
