// Package rebuild rewinds, repairs, seeds, clones or links a standby's data directory. It executes
// the steps that change.PlanRebuild returns.
package rebuild

import (
	"context"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/catchup"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/peer"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
)

// Rebuilder rewinds or reclones the data directory.
type Rebuilder struct {
	*pgenv.Env
	config     *pgconf.Config
	walFiles   *localwal.Files
	peers      *peer.Client
	following  *peer.Upstream
	data       *datadir.Directory
	postmaster *postmaster.Postmaster
	walCache   *localwal.Cache
	sessions   *session.Sessions
	catchUp    *catchup.Manager
	staging    *staging.Area
	agent      Agent

	// These require the staging area's lock.
	saved         savedWAL
	failedRepairs int // since the last clone that succeeded
	link          linkProgress
	checked       checkedSource

	pagesKept         atomic.Int64 // by repairs of this process
	noReplacedPagesAt int64        // one more than pagesKept when their directory was last empty

	mu      sync.Mutex
	copying *api.Copy
	timed   archive.ProgressFunc // sets copying.SecondsLeft
}

// New does no I/O.
func New(en *pgenv.Env, config *pgconf.Config, walFiles *localwal.Files, peers *peer.Client,
	following *peer.Upstream, data *datadir.Directory, pm *postmaster.Postmaster, walCache *localwal.Cache,
	ss *session.Sessions, catchUp *catchup.Manager, area *staging.Area, agent Agent) *Rebuilder {
	return &Rebuilder{Env: en, config: config, walFiles: walFiles, peers: peers, following: following,
		data: data, postmaster: pm, walCache: walCache, sessions: ss, catchUp: catchUp,
		staging: area, agent: agent}
}

// Agent is what a rebuild asks of the rest of the agent. instance.Config describes the fields.
type Agent struct {
	Sound       cluster.Incarnation
	Copies      func() change.Copies
	CheckSource func(ctx context.Context, source cluster.NodeID) error
	Suspect     func(cluster.NodeID)
	Repair      func(ctx context.Context, of cluster.NodeID, request io.Reader) (io.ReadCloser, error)
	LinkSet     LinkSetFunc
	Seed        SeedFunc
	ArchivedWAL catchup.ArchivedWALFunc
	Images      Images
}

// Rewind saves diverged WAL and rewinds the data directory so that it can follow x.Upstream.
func (rb *Rebuilder) Rewind(ctx context.Context, x cluster.Rewind) (err error) {
	a := rb.newAttempt(change.NeedsRewind)
	if a.upstream, err = rb.resolve(ctx, x.Upstream); err != nil {
		return err
	}
	return a.execute(ctx)
}

// Reclone replaces the data directory with a copy of x's source.
func (rb *Rebuilder) Reclone(ctx context.Context, x cluster.Reclone) error {
	unlock, err := rb.staging.Lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	if err := rb.staging.DiscardRestored(); err != nil {
		return fmt.Errorf("remove the restored copy: %w", err)
	}
	if rb.link.of != x.Upstream {
		rb.link = linkProgress{of: x.Upstream}
	}
	upstream, err := rb.resolve(ctx, x.Upstream)
	if err != nil {
		return err
	}
	a := rb.newClone(x, upstream)
	if a.facts.Method() == change.ByLink {
		if linked, err := a.tryLink(ctx); linked || err != nil {
			return err
		}
		a = rb.newClone(x, upstream)
	}
	if x.From().Node != x.Upstream.Node {
		if a.source, err = rb.resolve(ctx, x.From()); err != nil {
			return err
		}
	}
	if err := disklayout.CheckMounts(rb.DataDir); err != nil {
		return err
	}
	return a.execute(ctx)
}

// server is another member's Postgres.
type server struct {
	cluster.Member
	at   peer.Endpoint
	cred certs.Credential
}

func (rb *Rebuilder) resolve(ctx context.Context, m cluster.Member) (server, error) {
	at, cred, err := rb.peers.Resolve(ctx, m.Node)
	return server{m, at, cred}, err
}

// slotOf returns the name of this node's slot for one incarnation.
func (rb *Rebuilder) slotOf(n cluster.Incarnation) string {
	return pgname.Slot(cluster.Member{Node: rb.Self, Incarnation: n})
}
