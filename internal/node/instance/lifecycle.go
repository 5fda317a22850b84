package instance

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// lifecycle runs the start and clean shutdown sequences.
type lifecycle struct {
	*env
	failures   *startFailures
	certs      *replicationCA
	config     *pgConfig
	serverLog  *serverLog
	walFiles   *walFiles
	upstream   *upstreamState
	data       *dataDirectory
	postmaster *postmaster
	sessions   *sessions
	access     *clientAccess
	walCache   *walCache

	mu           sync.Mutex
	checkpointOf *server   // server of the last requested checkpoint
	checkpointAt time.Time // when that checkpoint started
}

// newLifecycle does no I/O.
func newLifecycle(en *env, failures *startFailures, ca *replicationCA, config *pgConfig,
	serverLog *serverLog, walFiles *walFiles, upstream *upstreamState, data *dataDirectory,
	pm *postmaster, ss *sessions, clients *clientAccess, walCache *walCache) *lifecycle {
	return &lifecycle{env: en, failures: failures, certs: ca, config: config, serverLog: serverLog,
		walFiles: walFiles, upstream: upstream, data: data, postmaster: pm, sessions: ss,
		access: clients, walCache: walCache}
}

// prepare writes the files for a managed start: durable configuration, closed client access
// and TLS certificates.
func (lc *lifecycle) prepare(ctx context.Context) (err error) {
	defer func() { lc.failures.recordError(ctx, err) }()
	if !exists(filepath.Join(lc.cfg.DataDir, "PG_VERSION")) {
		return fmt.Errorf("%s is not a Postgres data directory", lc.cfg.DataDir)
	}
	if lc.data.rewindInterrupted() {
		return fmt.Errorf("an interrupted rewind left %s inconsistent: it must be recloned", lc.cfg.DataDir)
	}
	if err := lc.serverLog.rotate(); err != nil {
		lc.log.Warn("cannot rotate Postgres log", "error", err) // no reason to keep a database down
	}
	if err := lc.config.write(lc.config.durableSSN()); err != nil {
		return err
	}
	if lc.config.keepsWAL() {
		if err := lc.config.editPermit(func(p *permit) { p.KeepWAL = false }); err != nil {
			return err
		}
	}
	if err := lc.writeVolatile(lc.identPath(), []byte(lc.config.identText())); err != nil {
		return err
	}
	lc.access.writeClosed()
	if err := lc.certs.writeServerFiles(); err != nil {
		return err
	}
	return ctx.Err()
}

// start launches Postgres and waits until it answers. On failure or cancellation it stops what
// it started.
func (lc *lifecycle) start(ctx context.Context) error {
	if err := lc.postmaster.awaitOrphans(ctx); err != nil {
		return err
	}
	s, err := lc.launch(ctx)
	if err != nil {
		return err
	}
	lc.pollNow()
	if err := lc.awaitReady(ctx, s); err != nil {
		_ = proc.Signal(s.Process, syscall.SIGQUIT)
		return err
	}
	return nil
}

// launch forks Postgres and records its error if it does not stay up.
func (lc *lifecycle) launch(ctx context.Context) (*server, error) {
	s, err := lc.postmaster.launch(ctx)
	if err != nil {
		lc.failures.recordError(ctx, err)
		return nil, err
	}
	lc.failures.watch(s)
	return s, nil
}

// pauseAfterFailures delays the start of a standby that keeps failing.
func (lc *lifecycle) pauseAfterFailures(ctx context.Context) { lc.failures.pause(ctx) }

// awaitReady waits until s answers or exits.
func (lc *lifecycle) awaitReady(ctx context.Context, s *server) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		select {
		case <-s.exited:
			cancel(fmt.Errorf("postgres exited during startup: %s", lc.serverLog.fatalMessage(s)))
		case <-ctx.Done():
		}
	}()
	for began := time.Now(); ; {
		c, err := lc.sessions.connect(ctx)
		if err == nil {
			lc.sessions.offerSpare(ctx, c, s) // a query follows immediately
			return nil
		}
		var pg *pgconn.PgError
		if errors.As(err, &pg) && pg.Code != cannotConnectNow {
			return nil
		}
		// Back off: each attempt forks a backend, and recovery may take long.
		if !wait.Sleep(ctx, min(max(time.Since(began)/8, 4*time.Millisecond), 50*time.Millisecond)) {
			return context.Cause(ctx)
		}
	}
}

// prepareStandby is prepare for a start in recovery.
func (lc *lifecycle) prepareStandby(ctx context.Context) error {
	if err := lc.prepare(ctx); err != nil {
		return err
	}
	return lc.data.signalStandby()
}

// startStandby starts Postgres as a standby and briefly waits for it to accept connections.
func (lc *lifecycle) startStandby(ctx context.Context, fits func(wal.Report) error) error {
	s, err := lc.launchStandby(ctx, fits)
	if err != nil {
		return err
	}
	return lc.awaitStandby(ctx, s)
}

// launchStandby starts a standby without waiting, if fits accepts its flushed WAL.
func (lc *lifecycle) launchStandby(ctx context.Context, fits func(wal.Report) error) (*server, error) {
	if err := lc.prepareStandby(ctx); err != nil {
		return nil, err
	}
	if err := lc.postmaster.awaitOrphans(ctx); err != nil {
		return nil, err
	}
	rep, err := lc.walCache.scan(ctx, serverWAL{}, scanFlushed)
	if errors.Is(err, wal.ErrGone) { // no upstream can supply the checkpoint WAL
		lc.upstream.setLacksWAL(true)
	}
	if err != nil {
		lc.failures.recordError(ctx, err)
		return nil, err
	}
	if err := fits(rep); err != nil {
		return nil, err
	}
	if err := lc.walFiles.removeUnusedHistories(rep.History[len(rep.History)-1].Timeline, false); err != nil {
		return nil, err
	}
	s, err := lc.launch(ctx)
	if err == nil {
		lc.pollNow()
	}
	return s, err
}

// standbyStartWait bounds the wait for a standby to accept connections. It may need WAL from a
// dead upstream, and cannot be repointed or promoted until the wait ends.
const standbyStartWait = 2 * time.Second

func (lc *lifecycle) awaitStandby(ctx context.Context, s *server) error {
	waiting, end := context.WithTimeout(ctx, standbyStartWait)
	defer end()
	err := lc.awaitReady(waiting, s)
	if err != nil && ctx.Err() == nil && waiting.Err() != nil && lc.postmaster.current() == s {
		lc.log.Info("standby is not accepting connections yet: recovering or waiting for WAL")
		return nil
	}
	return err
}

// preparePrimary is prepare for a start out of recovery.
func (lc *lifecycle) preparePrimary(ctx context.Context) error {
	if s := lc.postmaster.current(); s != nil {
		return errors.New("a server is already running")
	}
	if err := lc.prepare(ctx); err != nil {
		return err
	}
	if err := lc.config.editPermit(func(p *permit) { p.PrimaryConninfo, p.PrimarySlot, p.RestoreCommand = "", "", "" }); err != nil {
		return err
	}
	for _, name := range []string{"standby.signal", "recovery.signal"} {
		if err := remove(filepath.Join(lc.cfg.DataDir, name)); err != nil {
			return err
		}
	}
	return nil
}
