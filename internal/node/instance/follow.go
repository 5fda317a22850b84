package instance

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// follower attaches a standby to its upstream and detaches it for an election.
type follower struct {
	*env
	config     *pgConfig
	observed   *observations
	walFiles   *walFiles
	peers      *peerClient
	upstream   *upstreamState
	data       *dataDirectory
	postmaster *postmaster
	sessions   *sessions
	access     *clientAccess
	walCache   *walCache
	lifecycle  *lifecycle
	catchUp    *catchUp

	fence fence
}

// newFollower does no I/O.
func newFollower(en *env, config *pgConfig, seen *observations, walFiles *walFiles, peers *peerClient,
	upstream *upstreamState, data *dataDirectory, pm *postmaster, ss *sessions,
	clients *clientAccess, walCache *walCache, lc *lifecycle, catchUp *catchUp) *follower {
	return &follower{env: en, config: config, observed: seen, walFiles: walFiles, peers: peers,
		upstream: upstream, data: data, postmaster: pm, sessions: ss, access: clients,
		walCache: walCache, lifecycle: lc, catchUp: catchUp}
}

// follow points the standby at x.Upstream and starts it if necessary.
func (fo *follower) follow(ctx context.Context, p fenceToken, x cluster.Follow) error {
	at, ok := fo.peers.address(x.Upstream.Node)
	if !ok {
		return fmt.Errorf("follow %s: Postgres address unknown", x.Upstream.Node)
	}
	if err := fo.postmaster.requireNotPrimary(); err != nil {
		return err
	}
	next := fo.peers.streamConninfo(at, MemberName(fo.cfg.Cluster, x.Name), fo.peers.credentialPath)
	if fo.isStartingToward(ctx, next) && !fo.upstreamRootsChanged(ctx, x.Upstream.Node) {
		return nil
	}
	took := newStopwatch()
	defer func() { fo.log.Info("upstream change timings", took.args()...) }()
	cred, err := fo.peers.credential(ctx, x.Upstream.Node)
	if err != nil {
		return fmt.Errorf("get replication credential from %s: %w", x.Upstream.Node, err)
	}
	took.lap("credential")
	if err := fo.removeReservedTimelines(); err != nil {
		return err
	}
	if err := fo.data.signalStandby(); err != nil {
		return err
	}
	took.lap("cleanup")
	if err := fo.checkRunningNotDiverged(ctx, next); err != nil {
		return err
	}
	took.lap("divergence_check")
	var was string
	sparse := fo.postmaster.current() != nil && fo.config.userConfig().Settings[zeroSetting] == ""
	err = p.do(func() error {
		if err := fo.peers.writeCredential(filepath.Join(fo.cfg.RunDir, credentialDir), cred); err != nil {
			return err
		}
		if err := fo.upstream.set(x.Upstream.Node, at); err != nil {
			return err
		}
		return fo.config.editPermit(func(g *permit) {
			was = g.PrimaryConninfo
			if g.SparseWAL = g.SparseWAL || sparse && was != next; g.SparseWAL {
				fo.wg.Go(fo.endSparseWAL)
			}
			g.PrimaryConninfo, g.PrimarySlot, g.RestoreCommand = next, SlotName(x.Name), fo.walFiles.restoreCommand()
			g.HasSSN = g.HasSSN && g.SSN != "" // drop an asynchronous primary's SSN, so that commits wait after a promotion
		})
	})
	if err != nil {
		return err
	}
	took.lap("permit")
	defer took.lap("server")
	ctx, lacking := context.WithCancelCause(ctx)
	defer lacking(nil)
	fo.supervise(p, x, at, cred, func() { lacking(errLacksWAL) })
	s := fo.postmaster.current()
	if s == nil {
		fo.lifecycle.pauseAfterFailures(ctx)
		fo.awaitUpstream(ctx, at, cred, SlotName(x.Name))
		took.lap("upstream")
		if err := fo.lifecycle.startStandby(ctx, fo.walFiles.checkNotDiverged); err != nil {
			return err
		}
		return fo.admitReaders(p)
	}
	before := fo.postmaster.receivers() // excludes receivers that the reload starts
	if was == next && s.managed && fo.access.currentMode() == accessReadOnly && fo.activeConninfo(ctx) == next {
		return nil // the server already retries ten times a second
	}
	if was == next { // a retry because streaming did not start: postgresql.conf may have been replaced
		if err := fo.config.repair(); err != nil {
			return err
		}
	}
	if !s.managed {
		fo.postmaster.reload()
	}
	err = fo.admitReaders(p) // one reload applies both the upstream and the access rules
	if was != next {
		for _, r := range before {
			_ = proc.Signal(r, syscall.SIGTERM) // in case the reload is rejected
		}
	}
	return err
}

// admitReaders opens read-only client access and reloads the server.
func (fo *follower) admitReaders(p fenceToken) error {
	return p.do(func() error { return fo.access.open(accessReadOnly, fo.access.ticket()) })
}

// activeConninfo returns the server's primary_conninfo, or "" if it does not answer.
func (fo *follower) activeConninfo(ctx context.Context) (conninfo string) {
	_ = fo.sessions.withSpare(ctx, func(c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT current_setting('primary_conninfo')").Scan(&conninfo)
	})
	return conninfo
}

// isStartingToward reports whether a supervised standby is still starting with conninfo next.
// Restarting its supervisor would keep it from detecting missing WAL.
func (fo *follower) isStartingToward(ctx context.Context, next string) bool {
	same := fo.config.primaryConninfo() == next
	if !same || !fo.upstream.isSupervised() || fo.postmaster.current() == nil {
		return false
	}
	return sqlState(fo.sessions.withSpare(ctx, func(*pgx.Conn) error { return nil })) == cannotConnectNow
}

// checkRunningNotDiverged stops streaming from the previous upstream, then checks a running
// standby for divergence.
func (fo *follower) checkRunningNotDiverged(ctx context.Context, next string) error {
	same := fo.config.primaryConninfo() == next
	if s := fo.postmaster.current(); s == nil || same {
		return nil
	}
	fo.upstream.dismiss() // a catch-up adds WAL too
	if len(fo.postmaster.receivers()) > 0 {
		if err := fo.config.clearUpstream(); err != nil {
			return err
		}
		if d := fo.stopReceivers(ctx); !d.OK {
			return errors.New(d.Why)
		}
	}
	x := serverWAL{running: true} // without a connection, rely on the files
	w := fo.sessions.acquire(ctx)
	defer fo.sessions.release(w)
	if c, err := fo.sessions.ensureConn(ctx, w); err == nil {
		if x, err = queryStandby(ctx, c); err != nil {
			return err
		}
	}
	rep, err := fo.walCache.scan(ctx, x, scanFlushed)
	if err != nil {
		return err
	}
	return fo.walFiles.checkNotDiverged(rep)
}

// errLacksWAL cancels the start of a standby that would wait forever.
var errLacksWAL = errors.New("the upstream no longer has the WAL that this standby needs to start")

// removeReservedTimelines cleans up after an abandoned promotion, which would break the next
// start.
func (fo *follower) removeReservedTimelines() error {
	h := fo.walCache.lastReport().History
	if fo.postmaster.current() == nil || len(h) == 0 {
		return nil
	}
	return fo.walFiles.removeUnusedHistories(h[len(h)-1].Timeline, true)
}

// sparseWALFor covers a promotion and the start of streaming from the new primary.
const sparseWALFor = 3 * time.Second

// endSparseWAL restores wal_init_zero, which is off while a running standby changes its upstream.
// Otherwise it would fill the new timeline's first segment with zeros while all commits wait for it.
// In return, its flushes allocate blocks until that segment is full.
func (fo *follower) endSparseWAL() {
	if !wait.Sleep(fo.ctx, sparseWALFor) {
		return // the next agent finds it in the permit
	}
	if err := fo.config.editPermit(func(p *permit) { p.SparseWAL = false }); err != nil {
		fo.log.Warn("cannot restore wal_init_zero", "error", err)
	}
	fo.postmaster.reload()
}

// upstreamRootsChanged reports whether the stored credential may no longer verify the upstream.
func (fo *follower) upstreamRootsChanged(ctx context.Context, upstream cluster.NodeID) bool {
	cred, err := fo.peers.credential(ctx, upstream)
	stored, readErr := fo.readAsPostgres(fo.peers.credentialPath(serverRoot))
	return err == nil && readErr == nil && !bytes.Equal(stored, cred.RootPEM)
}
