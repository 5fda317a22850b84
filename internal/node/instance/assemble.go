package instance

import (
	"context"

	"github.com/holdfast-db/holdfast/internal/node/instance/access"
	"github.com/holdfast-db/holdfast/internal/node/instance/catchup"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/checker"
	"github.com/holdfast-db/holdfast/internal/node/instance/conversion"
	"github.com/holdfast-db/holdfast/internal/node/instance/databases"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/hostload"
	"github.com/holdfast-db/holdfast/internal/node/instance/lifecycle"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/maintainer"
	"github.com/holdfast-db/holdfast/internal/node/instance/monitor"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/probe"
	"github.com/holdfast-db/holdfast/internal/node/instance/rebuild"
	"github.com/holdfast-db/holdfast/internal/node/instance/reconfig"
	"github.com/holdfast-db/holdfast/internal/node/instance/replslot"
	"github.com/holdfast-db/holdfast/internal/node/instance/reserve"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
	"github.com/holdfast-db/holdfast/internal/node/instance/standby"
	"github.com/holdfast-db/holdfast/internal/node/instance/syncrep"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
)

// assemble wires the parts together without I/O or goroutines.
func assemble(cfg Config, user pgenv.User) *Instance {
	ctx, cancel := context.WithCancelCause(context.Background())
	en := pgenv.New(ctx, cfg.environment(), user, cfg.Log)
	i := &Instance{cfg: cfg, env: en, cancel: cancel, work: worker.NewQueue(ctx, &en.Background), order: &worker.EventOrder{}, observed: &observed.State{}}

	i.certs = &certs.CA{Env: en, Generations: cfg.Generations}
	i.config = pgconf.New(en, cfg.Own)
	i.serverLog = &postmaster.Log{Env: en}
	i.postmaster = postmaster.New(en, i.config)
	i.access = access.New(en, i.config, i.postmaster)
	i.postmaster.OnExit = i.access.WriteClosed
	i.sessions = session.New(en, i.postmaster, []string{monitor.PollSQL, localwal.StandbySQL, syncrep.SendersSQL, syncrep.EpochRowSQL, syncrep.FlushedSQL})
	i.peers = &peer.Client{Env: en, EndpointOf: cfg.Peer, CredentialFrom: cfg.Credential}
	i.upstream = &peer.Upstream{Env: en}
	i.data = datadir.New(en, i.config)
	i.walFiles = &localwal.Files{Env: en}
	i.walCache = localwal.NewCache(en, i.observed, i.postmaster)
	i.staging = staging.New(en, i.config, i.data, i.walCache)

	failures := lifecycle.NewStartFailures(en, i.serverLog)
	i.lifecycle = lifecycle.New(en, failures, i.certs, i.config, i.serverLog, i.walFiles, i.upstream, i.data, i.postmaster,
		i.sessions, i.access, i.walCache)
	i.syncRep = syncrep.New(en, i.config, i.observed, i.postmaster, i.sessions, i.work)
	i.audit = syncrep.NewCommitAudit(en, i.postmaster, i.sessions)
	i.throttle = syncrep.NewThrottle(en, i.config, i.observed, i.postmaster, i.sessions)
	i.slots = replslot.New(en, i.config, i.postmaster, i.sessions)
	i.catchUp = catchup.New(en, i.observed, i.walFiles, i.peers, i.upstream, i.postmaster, i.walCache, cfg.ArchivedWAL)
	i.replayer = &catchup.Replayer{Env: en, Cache: i.walCache, List: cfg.PlanReplay}
	i.follower = standby.NewFollower(en, i.config, i.observed, i.walFiles, i.peers, i.upstream, i.data, i.postmaster, i.sessions,
		i.access, i.walCache, i.lifecycle, i.catchUp)
	i.promoter = standby.NewPromoter(en, i.data, i.serverLog, i.walFiles, i.postmaster, i.sessions, i.walCache, i.lifecycle)
	i.rebuilder = rebuild.New(en, i.config, i.walFiles, i.peers, i.upstream, i.data, i.postmaster, i.walCache, i.sessions,
		i.catchUp, i.staging, cfg.rebuildAgent())

	i.databases = databases.New(en, i.sessions)
	i.settings = reconfig.New(en, i.config, i.certs, i.data, i.postmaster, i.sessions, i.access, i.work)
	i.upgrader = conversion.New(en, i.config, i.postmaster, i.sessions, i.walCache, i.staging, i.databases, i.work)

	i.maintainer = maintainer.New(en, i.config, i.observed, i.postmaster, i.sessions, replslot.NewKeeper(en, i.config, i.postmaster, i.certs, i.peers))
	i.reserve = reserve.New(en, i.config, i.observed, i.postmaster, i.sessions)
	i.checker = checker.New(en, i.config, i.observed, i.data, i.postmaster, i.sessions, failures, i.work, i.rebuilder.CheckReplacedPages)
	i.promotions = monitor.NewPromotionWatch(en, i.data)
	i.hostLoad = hostload.New(en, i.postmaster)
	i.prober = probe.New(en, i.observed, i.postmaster, i.sessions, i.hostLoad)
	i.monitor = monitor.New(en,
		monitor.Sources{Postmaster: i.postmaster, Sessions: i.sessions, Data: i.data, WALFiles: i.walFiles, WALCache: i.walCache,
			Upstream: i.upstream, Checker: i.checker, Promotions: i.promotions, HasNoXIDs: i.prober.HasNoXIDs, Space: i.reserve.Level},
		monitor.Listeners{Observed: i.observed, Order: i.order, Access: i.access, SyncRep: i.syncRep, Audit: i.audit, Slots: i.slots,
			CatchUp: i.catchUp, Conflicts: standby.NewConflictResolver(en, i.config, i.postmaster), LogLine: cfg.LogLine, Zeroed: cfg.Zeroed})
	en.Observe(pgenv.Conditions{Converting: i.upgrader.Converting, Overloaded: i.prober.Overloaded})
	return i
}

// Parts is the inside of an Instance.
type Parts struct {
	Env        *pgenv.Env
	Config     *pgconf.Config
	Certs      *certs.CA
	Postmaster *postmaster.Postmaster
	ServerLog  *postmaster.Log
	Access     *access.Access
	Sessions   *session.Sessions
	Observed   *observed.State
	Peers      *peer.Client
	Upstream   *peer.Upstream
	Data       *datadir.Directory
	Staging    *staging.Area
	WALFiles   *localwal.Files
	WALCache   *localwal.Cache
	Slots      *replslot.Manager
	CatchUp    *catchup.Manager
	Follower   *standby.Follower
	Promoter   *standby.Promoter
	Rebuilder  *rebuild.Rebuilder
	Monitor    *monitor.Monitor
	Prober     *probe.Prober
}

// PartsForTest lets package instancetest give a part's tests a real cluster around it.
func (i *Instance) PartsForTest() Parts {
	return Parts{i.env, i.config, i.certs, i.postmaster, i.serverLog, i.access, i.sessions, i.observed, i.peers, i.upstream, i.data,
		i.staging, i.walFiles, i.walCache, i.slots, i.catchUp, i.follower, i.promoter, i.rebuilder, i.monitor, i.prober}
}
