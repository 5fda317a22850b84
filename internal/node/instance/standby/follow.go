// Package standby attaches a standby to its upstream, detaches it for an election, and promotes it.
package standby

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
	"github.com/holdfast-db/holdfast/internal/node/instance/access"
	"github.com/holdfast-db/holdfast/internal/node/instance/catchup"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/lifecycle"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Follower attaches a standby to its upstream and detaches it for an election.
type Follower struct {
	*pgenv.Env
	config     *pgconf.Config
	observed   *observed.State
	walFiles   *localwal.Files
	peers      *peer.Client
	upstream   *peer.Upstream
	data       *datadir.Directory
	postmaster *postmaster.Postmaster
	sessions   *session.Sessions
	access     *access.Access
	walCache   *localwal.Cache
	lifecycle  *lifecycle.Lifecycle
	catchUp    *catchup.Manager

	Fence fence
}

// NewFollower does no I/O.
func NewFollower(en *pgenv.Env, config *pgconf.Config, seen *observed.State, walFiles *localwal.Files, peers *peer.Client,
	upstream *peer.Upstream, data *datadir.Directory, pm *postmaster.Postmaster, ss *session.Sessions,
	clients *access.Access, walCache *localwal.Cache, lc *lifecycle.Lifecycle, catchUp *catchup.Manager) *Follower {
	return &Follower{Env: en, config: config, observed: seen, walFiles: walFiles, peers: peers,
		upstream: upstream, data: data, postmaster: pm, sessions: ss, access: clients,
		walCache: walCache, lifecycle: lc, catchUp: catchUp}
}

// Follow points the standby at x.Upstream and starts it if necessary.
func (fo *Follower) Follow(ctx context.Context, p fenceToken, x cluster.Follow) error {
	at, ok := fo.peers.EndpointOf(x.Upstream.Node)
	if !ok {
		return fmt.Errorf("follow %s: Postgres address unknown", x.Upstream.Node)
	}
	if err := fo.postmaster.RequireNotPrimary(); err != nil {
		return err
	}
	next := fo.peers.StreamConninfo(at, pgname.Member(fo.Cluster, x.Name), fo.peers.CredentialPath)
	if fo.isStartingToward(ctx, next) && !fo.upstreamRootsChanged(ctx, x.Upstream.Node) {
		if fo.access.CurrentMode() == accessFor(x) {
			return nil
		}
		return fo.setAccess(p, x)
	}
	took := worker.NewStopwatch()
	defer func() { fo.Log.Info("upstream change timings", took.Args()...) }()
	cred, err := fo.peers.CredentialFrom(ctx, x.Upstream.Node)
	if err != nil {
		return fmt.Errorf("get replication credential from %s: %w", x.Upstream.Node, err)
	}
	took.Lap("credential")
	if err := fo.removeReservedTimelines(); err != nil {
		return err
	}
	if err := fo.data.SignalStandby(); err != nil {
		return err
	}
	took.Lap("cleanup")
	if err := fo.checkRunningNotDiverged(ctx, next); err != nil {
		return err
	}
	took.Lap("divergence_check")
	var was string
	sparse := fo.postmaster.Current() != nil && fo.config.UserConfig().Settings[pgconf.ZeroSetting] == ""
	err = p.do(func() error {
		if err := fo.peers.WriteCredential(filepath.Join(fo.RunDir, peer.CredentialDir), cred); err != nil {
			return err
		}
		if err := fo.upstream.Set(x.Upstream.Node, at); err != nil {
			return err
		}
		return fo.config.EditPermit(func(g *pgconf.Permit) {
			was = g.PrimaryConninfo
			g.SparseWAL = g.SparseWAL || sparse && was != next
			if g.SparseWAL {
				fo.Background.Go(fo.endSparseWAL)
			}
			g.PrimaryConninfo, g.PrimarySlot, g.RestoreCommand = next, pgname.Slot(x.Name), fo.walFiles.RestoreCommand()
			g.HasSSN = g.HasSSN && g.SSN != "" // drop an asynchronous primary's SSN, so that commits wait after a promotion
		})
	})
	if err != nil {
		return err
	}
	took.Lap("permit")
	defer took.Lap("server")
	ctx, lacking := context.WithCancelCause(ctx)
	defer lacking(nil)
	fo.supervise(p, x, at, cred, func() { lacking(errLacksWAL) })
	s := fo.postmaster.Current()
	if s == nil {
		fo.lifecycle.PauseAfterFailures(ctx)
		fo.awaitUpstream(ctx, at, cred, pgname.Slot(x.Name))
		took.Lap("upstream")
		return fo.start(ctx, p, x)
	}
	before := fo.postmaster.Receivers() // excludes receivers that the reload starts
	if was == next && s.Managed && fo.access.CurrentMode() == accessFor(x) && fo.activeConninfo(ctx) == next {
		return nil // the server already retries ten times a second
	}
	if was == next { // a retry because streaming did not start: postgresql.conf may have been replaced
		if err := fo.config.Repair(); err != nil {
			return err
		}
	}
	if !s.Managed {
		fo.postmaster.Reload()
	}
	err = fo.setAccess(p, x) // one reload applies both the upstream and the access rules
	if was != next {
		for _, r := range before {
			_ = proc.Signal(r, syscall.SIGTERM) // in case the reload is rejected
		}
	}
	return err
}

// start launches a standby that admits readers as soon as it accepts connections. A rejection would
// keep libpq from trying its next host, which may be the primary.
func (fo *Follower) start(ctx context.Context, p fenceToken, x cluster.Follow) error {
	err := fo.lifecycle.StartStandby(ctx, func(rep wal.Report) error {
		if err := fo.walFiles.CheckNotDiverged(rep); err != nil {
			return err
		}
		if x.RejectsClients {
			return nil
		}
		return p.do(fo.access.WriteReadOnly)
	})
	if err != nil {
		return err
	}
	return fo.setAccess(p, x) // the rules may have changed just before the launch
}

func accessFor(x cluster.Follow) pgconf.AccessMode {
	if x.RejectsClients {
		return pgconf.AccessClosed
	}
	return pgconf.AccessReadOnly
}

// setAccess opens read-only client access, unless x forbids it, and reloads the server.
func (fo *Follower) setAccess(p fenceToken, x cluster.Follow) error {
	return p.do(func() error { return fo.access.Open(accessFor(x), fo.access.Ticket()) })
}

// activeConninfo returns the server's primary_conninfo, or "" if it does not answer.
func (fo *Follower) activeConninfo(ctx context.Context) (conninfo string) {
	_ = fo.sessions.WithSpare(ctx, func(c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT current_setting('primary_conninfo')").Scan(&conninfo)
	})
	return conninfo
}

// isStartingToward reports whether a supervised standby is still starting with conninfo next.
// Restarting its supervisor would keep it from detecting missing WAL.
func (fo *Follower) isStartingToward(ctx context.Context, next string) bool {
	same := fo.config.PrimaryConninfo() == next
	if !same || !fo.upstream.IsSupervised() || fo.postmaster.Current() == nil {
		return false
	}
	return pgsession.SQLState(fo.sessions.WithSpare(ctx, func(*pgx.Conn) error { return nil })) == session.CannotConnectNow
}

// checkRunningNotDiverged stops streaming from the previous upstream, then checks a running
// standby for divergence.
func (fo *Follower) checkRunningNotDiverged(ctx context.Context, next string) error {
	same := fo.config.PrimaryConninfo() == next
	if s := fo.postmaster.Current(); s == nil || same {
		return nil
	}
	fo.upstream.Dismiss() // a catch-up adds WAL too
	if len(fo.postmaster.Receivers()) > 0 {
		if err := fo.config.ClearUpstream(); err != nil {
			return err
		}
		if d := fo.StopReceivers(ctx); !d.OK {
			return errors.New(d.Why)
		}
	}
	x := localwal.Status{Running: true} // without a connection, rely on the files
	w := fo.sessions.Acquire(ctx)
	defer fo.sessions.Release(w)
	if c, err := fo.sessions.EnsureConn(ctx, w); err == nil {
		if x, err = localwal.QueryStandby(ctx, c); err != nil {
			return err
		}
	}
	rep, err := fo.walCache.Scan(ctx, x, localwal.ScanFlushed)
	if err != nil {
		return err
	}
	awaitsNextSegment := x.Received > rep.End && uint64(x.Received)%rep.SegSize == 0
	if awaitsNextSegment { // for the rest of a record; only a start makes it read the record again
		fo.Log.Info("restarting the standby, whose WAL ends inside a record", "received", wal.Text(x.Received))
		if err := fo.postmaster.Terminate(ctx, 0); err != nil {
			return err
		}
	}
	return fo.walFiles.CheckNotDiverged(rep)
}

// errLacksWAL cancels the start of a standby that would wait forever.
var errLacksWAL = errors.New("the upstream no longer has the WAL that this standby needs to start")

// removeReservedTimelines cleans up after an abandoned promotion, which would break the next
// start.
func (fo *Follower) removeReservedTimelines() error {
	h := fo.walCache.LastReport().History
	if fo.postmaster.Current() == nil || len(h) == 0 {
		return nil
	}
	return fo.walFiles.RemoveUnusedHistories(h[len(h)-1].Timeline, true)
}

// sparseWALFor covers a promotion and the start of streaming from the new primary.
const sparseWALFor = 3 * time.Second

// endSparseWAL restores wal_init_zero, which is off while a running standby changes its upstream.
// Otherwise it would fill the new timeline's first segment with zeros while all commits wait for it.
// In return, its flushes allocate blocks until that segment is full.
func (fo *Follower) endSparseWAL() {
	if !wait.Sleep(fo.Lifetime, sparseWALFor) {
		return // the next agent finds it in the permit
	}
	if err := fo.config.EditPermit(func(p *pgconf.Permit) { p.SparseWAL = false }); err != nil {
		fo.Log.Warn("cannot restore wal_init_zero", "error", err)
	}
	fo.postmaster.Reload()
}

// upstreamRootsChanged reports whether the stored credential may no longer verify the upstream.
func (fo *Follower) upstreamRootsChanged(ctx context.Context, upstream cluster.NodeID) bool {
	cred, err := fo.peers.CredentialFrom(ctx, upstream)
	stored, readErr := fo.ReadAsPostgres(fo.peers.CredentialPath(peer.ServerRoot))
	return err == nil && readErr == nil && !bytes.Equal(stored, cred.RootPEM)
}
