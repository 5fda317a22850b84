package instance

import (
	"github.com/holdfast-db/holdfast/internal/node/instance/access"
	"github.com/holdfast-db/holdfast/internal/node/instance/catchup"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/monitor"
	"github.com/holdfast-db/holdfast/internal/node/instance/observed"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/probe"
	"github.com/holdfast-db/holdfast/internal/node/instance/rebuild"
	"github.com/holdfast-db/holdfast/internal/node/instance/replslot"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
	"github.com/holdfast-db/holdfast/internal/node/instance/standby"
)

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
	Rebuilder  *rebuild.Rebuilder
	Monitor    *monitor.Monitor
	Prober     *probe.Prober
}

// PartsForTest lets package instancetest give a part's tests a real cluster around it.
func (i *Instance) PartsForTest() Parts {
	return Parts{i.env, i.config, i.certs, i.postmaster, i.serverLog, i.access, i.sessions, i.observed, i.peers, i.upstream, i.data,
		i.staging, i.walFiles, i.walCache, i.slots, i.catchUp, i.follower, i.rebuilder, i.monitor, i.prober}
}
