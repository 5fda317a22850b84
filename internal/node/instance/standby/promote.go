package standby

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
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/lifecycle"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Promoter turns a detached standby into a primary.
type Promoter struct {
	*pgenv.Env
	data       *datadir.Directory
	serverLog  *postmaster.Log
	walFiles   *localwal.Files
	postmaster *postmaster.Postmaster
	sessions   *session.Sessions
	walCache   *localwal.Cache
	lifecycle  *lifecycle.Lifecycle

	restartedFor cluster.LSN // the fork before which replay stood still
}

// NewPromoter does no I/O.
func NewPromoter(en *pgenv.Env, data *datadir.Directory, serverLog *postmaster.Log, walFiles *localwal.Files, pm *postmaster.Postmaster,
	ss *session.Sessions, walCache *localwal.Cache, lc *lifecycle.Lifecycle) *Promoter {
	return &Promoter{Env: en, data: data, serverLog: serverLog, walFiles: walFiles, postmaster: pm,
		sessions: ss, walCache: walCache, lifecycle: lc}
}

// replayStallTimeout is how long replay may stand still before a promotion gives up.
const replayStallTimeout = 30 * time.Second

// Promote replays to fork, starts timeline t and returns the new history. If the old primary raised
// a limit just before it failed, the standby restarts with the new value first.
func (pr *Promoter) Promote(ctx context.Context, w *session.Lease, t cluster.Timeline, fork cluster.LSN) ([]cluster.Branch, error) {
	if !pr.postmaster.LimitsTooLow() {
		if h, err := pr.promoteOnce(ctx, w, t, fork); err == nil || !pr.postmaster.LimitsTooLow() {
			return h, err
		}
	}
	pr.Log.Info("restarting Postgres with the previous primary's limits before promotion")
	if err := pr.postmaster.Terminate(ctx, 0); err != nil {
		return nil, err
	}
	return pr.promoteOnce(ctx, w, t, fork)
}

func (pr *Promoter) promoteOnce(ctx context.Context, w *session.Lease, t cluster.Timeline, fork cluster.LSN) ([]cluster.Branch, error) {
	took := worker.NewStopwatch()
	defer func() { pr.Log.Info("promotion timings", took.Args()...) }()
	if pr.postmaster.Current() == nil {
		if err := pr.lifecycle.StartStandby(ctx, func(wal.Report) error { return nil }); err != nil {
			return nil, err
		}
	} else if err := pr.drainClients(ctx); err != nil {
		return nil, err
	}
	took.Lap("disconnect")
	ctl, err := wal.ReadControl(pr.DataDir)
	if err != nil {
		return nil, err
	}
	if ctl.State == wal.InProduction {
		return nil, errors.New("the server is already a primary")
	}
	rep, err := pr.replayTo(ctx, w, fork)
	took.Lap("replay")
	if err != nil {
		return nil, err
	}
	own := rep.History[len(rep.History)-1].Timeline
	if own >= t {
		return nil, fmt.Errorf("cannot promote from timeline %d to timeline %d", own, t)
	}
	begun, err := pr.walFiles.StartedAbove(own)
	if err != nil {
		return nil, err
	}
	if begun { // the server may target that timeline, and only a restart resets the target
		if err := pr.postmaster.Terminate(ctx, 0); err != nil {
			return nil, err
		}
		if err := pr.lifecycle.StartStandby(ctx, func(wal.Report) error { return nil }); err != nil {
			return nil, err
		}
		took.Lap("restart")
		if rep, err = pr.replayTo(ctx, w, fork); err != nil {
			return nil, err
		}
	}
	flushed, err := pr.walFiles.ReserveTimelines(rep.History, t)
	took.Lap("reserve")
	if err != nil {
		return nil, err
	}
	if err := pr.data.SignalStandby(); err != nil { // Postgres exits if it cannot remove the file
		return nil, err
	}
	if err := pr.endRecovery(ctx, w); err != nil {
		return nil, err
	}
	took.Lap("end_recovery")
	h, err := pr.walFiles.CheckPromoted(rep.History, t, fork)
	return h, errors.Join(err, flushed())
}

// replayTo waits until all up to fork is replayed, and refuses where WAL ends
// elsewhere or cannot be replayed.
func (pr *Promoter) replayTo(ctx context.Context, w *session.Lease, fork cluster.LSN) (wal.Report, error) {
	c, err := pr.sessions.EnsureConn(ctx, w)
	for pr.choosesTimeline(err) {
		if !wait.Sleep(ctx, 50*time.Millisecond) {
			return wal.Report{}, context.Cause(ctx)
		}
		c, err = pr.sessions.EnsureConn(ctx, w)
	}
	if err != nil {
		// Postgres replays all local WAL before it ends recovery, so the files alone can decide.
		pr.Log.Warn("promoting without an SQL connection", "error", err)
		if s := pr.postmaster.Current(); s != nil { // its settings could not be checked either
			if err := pr.postmaster.ClearSyncVerified(s); err != nil {
				return wal.Report{}, err
			}
		}
		rep, err := pr.walCache.Scan(ctx, localwal.Status{Running: true}, localwal.ScanVerified)
		if err != nil {
			return rep, err
		}
		return rep, checkEndsAt(rep, fork)
	}
	s, err := localwal.QueryStandby(ctx, c)
	if err != nil {
		return wal.Report{}, err
	}
	rep, err := pr.walCache.Scan(ctx, s, localwal.ScanVerified)
	if err != nil {
		return rep, err
	}
	if err := checkEndsAt(rep, fork); err != nil {
		return rep, err
	}
	last, since := s.Replayed, time.Now()
	for began := since; s.Replayed < fork; {
		pr.postmaster.WakeReplay()
		if _, err := c.Exec(ctx, "SELECT pg_wal_replay_resume() WHERE pg_is_wal_replay_paused()"); err != nil {
			return rep, fmt.Errorf("resume replay: %w", err)
		}
		if !wait.Sleep(ctx, min(max(time.Since(began)/32, 2*time.Millisecond), 50*time.Millisecond)) { // leave the CPU to a long replay
			return rep, context.Cause(ctx)
		}
		if s, err = localwal.QueryStandby(ctx, c); err != nil {
			return rep, err
		}
		if s.Replayed > last {
			last, since = s.Replayed, time.Now()
		}
		if time.Since(since) > replayStallTimeout {
			if pr.restartedFor != fork { // only once, since one record can take that long
				pr.restartedFor = fork
				pr.Log.Warn("replay stands still; restarting Postgres for the promotion")
				_ = pr.postmaster.Terminate(ctx, 0) // the next attempt reports a failure
			}
			return rep, fmt.Errorf("replay is stalled at %s, before %s: see the Postgres log", wal.Text(s.Replayed), wal.Text(fork))
		}
	}
	if s.Replayed > fork {
		return rep, fmt.Errorf("replay has reached %s, past the promotion point %s", wal.Text(s.Replayed), wal.Text(fork))
	}
	return rep, nil
}

// choosesTimeline reports whether a server that refused a login with err has yet to read WAL. It
// would take a reserved timeline for its target, and crash.
func (pr *Promoter) choosesTimeline(err error) bool {
	starts := pgsession.SQLState(err) == session.CannotConnectNow || errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.ECONNREFUSED)
	return starts && pr.postmaster.Current() != nil && pr.postmaster.ReplayedSegment() == ""
}

// CheckpointForRewind runs the checkpoint that pg_rewind needs on its source. Before version
// 15 the rewind role cannot request it, and the automatic one takes minutes.
func (pr *Promoter) CheckpointForRewind() {
	if pr.Major >= 15 {
		return
	}
	pr.Background.Go(func() {
		if !wait.Sleep(pr.Lifetime, time.Second) { // let the first commits go ahead
			return
		}
		err := pr.sessions.WithNew(pr.Lifetime, func(c *pgx.Conn) error { _, err := c.Exec(pr.Lifetime, "CHECKPOINT"); return err })
		if err != nil && pr.Lifetime.Err() == nil {
			pr.Log.Warn("checkpoint after promotion failed, other nodes may need a reclone", "error", err)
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
func (pr *Promoter) endRecovery(ctx context.Context, w *session.Lease) error {
	s := pr.postmaster.Current()
	if s == nil {
		return postmaster.ErrNotRunning
	}
	path := filepath.Join(pr.DataDir, "promote")
	defer func() { _ = fileops.Remove(path) }()
	for asked := (time.Time{}); ; {
		if time.Since(asked) > time.Second { // a starting server removes the file
			asked = time.Now()
			pr.postmaster.StopSlotSync(s)
			err := pr.User.As(func() error {
				f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
				if err != nil {
					return err
				}
				return f.Close()
			})
			if err == nil {
				err = proc.Signal(s.Process, syscall.SIGUSR1)
			}
			if err != nil && !s.HasExited() {
				return fmt.Errorf("promote: %w", err)
			}
		}
		select {
		case <-s.Exited:
			return fmt.Errorf("postgres exited during promotion: %s", pr.serverLog.FatalMessage(s))
		default:
		}
		ctl, err := wal.ReadControl(pr.DataDir)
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
func (pr *Promoter) awaitOutOfRecovery(ctx context.Context, w *session.Lease) error {
	waiting, end := context.WithTimeout(ctx, session.QueryTimeout)
	defer end()
	c, err := pr.sessions.EnsureConn(waiting, w)
	for pgsession.SQLState(err) == session.CannotConnectNow && wait.Sleep(waiting, 2*time.Millisecond) { // the standby was refusing connections
		c, err = pr.sessions.EnsureConn(waiting, w)
	}
	if err != nil {
		pr.Log.Warn("cannot connect after promotion", "error", err)
		return nil
	}
	for {
		s, err := localwal.QueryStandby(ctx, c)
		if err != nil || !s.Recovering {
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
func (pr *Promoter) drainClients(ctx context.Context) error {
	seen := map[proc.Process]time.Time{}
	first := true
	return wait.Until(ctx, 4*time.Millisecond, func() bool {
		s := pr.postmaster.Current()
		if s == nil {
			return true
		}
		left := 0
		for _, p := range proc.Children(pr.DataDir, s.PID) {
			if !postmaster.IsClient(p) {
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
