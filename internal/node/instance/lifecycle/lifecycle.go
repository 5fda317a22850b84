// Package lifecycle runs the sequences that start Postgres and shut it down cleanly.
package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/instance/access"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Lifecycle runs the start and clean shutdown sequences.
type Lifecycle struct {
	*pgenv.Env
	failures   *StartFailures
	certs      *certs.CA
	config     *pgconf.Config
	serverLog  *postmaster.Log
	walFiles   *localwal.Files
	upstream   *peer.Upstream
	data       *datadir.Directory
	postmaster *postmaster.Postmaster
	sessions   *session.Sessions
	access     *access.Access
	walCache   *localwal.Cache

	mu           sync.Mutex
	checkpointOf *postmaster.Server // server of the last requested checkpoint
	checkpointAt time.Time          // when that checkpoint started
}

// New does no I/O.
func New(en *pgenv.Env, failures *StartFailures, ca *certs.CA, config *pgconf.Config,
	serverLog *postmaster.Log, walFiles *localwal.Files, upstream *peer.Upstream, data *datadir.Directory,
	pm *postmaster.Postmaster, ss *session.Sessions, clients *access.Access, walCache *localwal.Cache) *Lifecycle {
	return &Lifecycle{Env: en, failures: failures, certs: ca, config: config, serverLog: serverLog,
		walFiles: walFiles, upstream: upstream, data: data, postmaster: pm, sessions: ss,
		access: clients, walCache: walCache}
}

// prepare writes the files for a managed start: durable configuration, closed client access
// and TLS certificates.
func (lc *Lifecycle) prepare(ctx context.Context) (err error) {
	defer func() { lc.failures.recordError(ctx, err) }()
	if !fileops.Exists(filepath.Join(lc.DataDir, "PG_VERSION")) {
		return fmt.Errorf("%s is not a Postgres data directory", lc.DataDir)
	}
	if lc.data.RewindInterrupted() {
		return fmt.Errorf("an interrupted rewind left %s inconsistent: it must be recloned", lc.DataDir)
	}
	if err := lc.serverLog.Rotate(); err != nil {
		lc.Log.Warn("cannot rotate Postgres log", "error", err) // no reason to keep a database down
	}
	if err := lc.config.Write(lc.config.DurableSSN()); err != nil {
		return err
	}
	if lc.config.KeepsWAL() {
		if err := lc.config.EditPermit(func(p *pgconf.Permit) { p.KeepWAL = false }); err != nil {
			return err
		}
	}
	if err := lc.WriteVolatile(lc.IdentPath(), []byte(lc.config.IdentText())); err != nil {
		return err
	}
	lc.access.WriteClosed()
	if err := lc.certs.WriteServerFiles(); err != nil {
		return err
	}
	return ctx.Err()
}

// start launches Postgres and waits until it answers. On failure or cancellation it stops what
// it started.
func (lc *Lifecycle) start(ctx context.Context) error {
	if err := lc.postmaster.AwaitOrphans(ctx); err != nil {
		return err
	}
	s, err := lc.launch(ctx)
	if err != nil {
		return err
	}
	lc.PollNow()
	if err := lc.awaitReady(ctx, s); err != nil {
		if !s.HasExited() {
			s.MarkStopping()
			_ = proc.Signal(s.Process, syscall.SIGQUIT)
		}
		return err
	}
	return nil
}

// launch forks Postgres and records its error if it does not stay up.
func (lc *Lifecycle) launch(ctx context.Context) (*postmaster.Server, error) {
	s, err := lc.postmaster.Launch(ctx)
	if err != nil {
		lc.failures.recordError(ctx, err)
		return nil, err
	}
	lc.failures.watch(s)
	return s, nil
}

// PauseAfterFailures delays the start of a standby that keeps failing.
func (lc *Lifecycle) PauseAfterFailures(ctx context.Context) { lc.failures.pause(ctx) }

// awaitReady waits until s answers or exits.
func (lc *Lifecycle) awaitReady(ctx context.Context, s *postmaster.Server) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		select {
		case <-s.Exited:
			cancel(fmt.Errorf("postgres exited during startup: %s", lc.serverLog.FatalMessage(s)))
		case <-ctx.Done():
		}
	}()
	for began := time.Now(); ; {
		c, err := lc.sessions.Connect(ctx)
		if err == nil {
			lc.sessions.OfferSpare(ctx, c, s) // a query follows immediately
			return nil
		}
		if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code != session.CannotConnectNow {
			return nil
		}
		// Back off: each attempt forks a backend, and recovery may take long.
		if !wait.Sleep(ctx, min(max(time.Since(began)/8, 4*time.Millisecond), 50*time.Millisecond)) {
			return context.Cause(ctx)
		}
	}
}

// prepareStandby is prepare for a start in recovery.
func (lc *Lifecycle) prepareStandby(ctx context.Context) error {
	if err := lc.prepare(ctx); err != nil {
		return err
	}
	return lc.data.SignalStandby()
}

// StartStandby starts Postgres as a standby and briefly waits for it to accept connections.
// Client access is closed, unless fits opens it.
func (lc *Lifecycle) StartStandby(ctx context.Context, fits func(wal.Report) error) error {
	s, err := lc.launchStandby(ctx, fits)
	if err != nil {
		if lc.access.CurrentMode() == pgconf.AccessReadOnly {
			lc.access.WriteClosed()
		}
		return err
	}
	return lc.awaitStandby(ctx, s)
}

// launchStandby starts a standby without waiting, if fits accepts its flushed WAL.
func (lc *Lifecycle) launchStandby(ctx context.Context, fits func(wal.Report) error) (*postmaster.Server, error) {
	if err := lc.prepareStandby(ctx); err != nil {
		return nil, err
	}
	if err := lc.postmaster.AwaitOrphans(ctx); err != nil {
		return nil, err
	}
	rep, err := lc.walCache.Scan(ctx, localwal.Status{}, localwal.ScanFlushed)
	if errors.Is(err, wal.ErrGone) { // no upstream can supply the checkpoint WAL
		lc.upstream.SetLacksWAL(true)
	}
	if err != nil {
		lc.failures.recordError(ctx, err)
		return nil, err
	}
	if err := fits(rep); err != nil {
		return nil, err
	}
	if err := lc.walFiles.RemoveUnusedHistories(rep.History[len(rep.History)-1].Timeline, false); err != nil {
		return nil, err
	}
	if err := lc.walCache.Modify(func() error { return lc.walFiles.EraseTornRecord(rep) }); err != nil {
		return nil, err
	}
	s, err := lc.launch(ctx)
	if err == nil {
		lc.PollNow()
	}
	return s, err
}

// standbyStartWait bounds the wait for a standby to accept connections. It may need WAL from a
// dead upstream, and cannot be repointed or promoted until the wait ends.
const standbyStartWait = 2 * time.Second

func (lc *Lifecycle) awaitStandby(ctx context.Context, s *postmaster.Server) error {
	waiting, end := context.WithTimeout(ctx, standbyStartWait)
	defer end()
	err := lc.awaitReady(waiting, s)
	if err != nil && ctx.Err() == nil && waiting.Err() != nil && lc.postmaster.Current() == s {
		lc.Log.Info("standby is not accepting connections yet: recovering or waiting for WAL")
		return nil
	}
	return err
}

// PreparePrimary is prepare for a start out of recovery.
func (lc *Lifecycle) PreparePrimary(ctx context.Context) error {
	if s := lc.postmaster.Current(); s != nil {
		return errors.New("a server is already running")
	}
	if err := lc.prepare(ctx); err != nil {
		return err
	}
	if err := lc.config.EditPermit(func(p *pgconf.Permit) { p.PrimaryConninfo, p.PrimarySlot, p.RestoreCommand = "", "", "" }); err != nil {
		return err
	}
	for _, name := range []string{"standby.signal", "recovery.signal"} {
		if err := fileops.Remove(filepath.Join(lc.DataDir, name)); err != nil {
			return err
		}
	}
	return nil
}
