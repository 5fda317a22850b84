package node

import (
	"context"
	"io"
	"net"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/undojob"
)

func (a *agent) newUndoService() *undojob.Service {
	return &undojob.Service{Ctx: a.Ctx, Self: a.Self, AdminSocket: api.AdminSocket(a.Config.Run), Log: a.Log, Backups: a.archive.backups, DialPostgres: a.dialPostgres,
		Dial: func(ctx context.Context, node cluster.NodeID, service api.Service) (io.ReadWriteCloser, error) {
			return a.client.Upgrade(ctx, node, a.AddressOf(node), api.TunnelPath(node, service))
		},
		HoldsData: func(node cluster.NodeID) bool {
			return slices.ContainsFunc(a.Roster.Current().Hosts, func(h cluster.Host) bool { return h.Name == node && !h.Witness })
		},
	}
}

// dialPostgres connects to the socket that the agent's own sessions use.
func (a *agent) dialPostgres(ctx context.Context) (net.Conn, error) {
	c, err := a.inst.Connect(ctx)
	if err != nil {
		return nil, err
	}
	defer session.Close(c)
	return new(net.Dialer).DialContext(ctx, "unix", c.PgConn().Conn().RemoteAddr().String())
}
