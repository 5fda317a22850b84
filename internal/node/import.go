package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"path/filepath"
	"strconv"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// newImporter returns the part that runs `holdfast import`. On a witness it only forwards requests.
func newImporter(p *process.Process, obs *observe.Observations, client *transport.Client) *pgimport.Runner {
	h := pgimport.Host{Cluster: p.Config.Cluster, Self: string(p.Self), BinDir: p.Options.BinDir, OSUser: p.Options.OSUser, RunDir: p.Config.Run, StateDir: p.Config.State,
		ServerLog: filepath.Join(p.Config.State, "postgres.log"), Alarms: p.Alarms, Log: p.Log}
	if _, port, err := net.SplitHostPort(p.Member.Postgres); err == nil {
		h.DataDir = p.Config.Postgres.Data
		h.Port, _ = strconv.Atoi(port) // the configuration is validated
	}
	h.View = func() pgimport.View {
		now := obs.Latest()
		v := pgimport.View{Primary: string(now.ClusterState.Primary.Node), Epoch: uint64(now.ClusterState.Epoch), Open: now.Open && now.Postgres.Running}
		for _, m := range p.Roster.Current().Hosts {
			if !m.Witness {
				v.DataMembers = append(v.DataMembers, string(m.Name))
			}
		}
		return v
	}
	h.Ask = func(ctx context.Context, member string, q pgimport.Request) (r pgimport.Reply, err error) {
		err = client.Post(ctx, cluster.NodeID(member), pgimport.Path, q, &r)
		if _, unheard := errors.AsType[*url.Error](err); unheard {
			err = fmt.Errorf("the agent is unreachable (%s)", api.ShortError(err))
		}
		return r, err
	}
	return pgimport.NewRunner(h)
}

func (a *agent) serveImport(ctx context.Context, _ cluster.Identity, q pgimport.Request) pgimport.Reply {
	return a.imports.Serve(ctx, q)
}
