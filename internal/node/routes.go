package node

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/measure/history"
	"github.com/holdfast-db/holdfast/internal/measure/indexes"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/commands"
	"github.com/holdfast-db/holdfast/internal/node/guard"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/pagecheck"
	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/node/server"
	"github.com/holdfast-db/holdfast/internal/node/status"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// peerRoutes returns the requests that this agent answers for the other agents.
func (a *agent) peerRoutes() http.Handler {
	mux := http.NewServeMux()
	server.FromPeer(mux, transport.PathFounding, a.startup.ServeFounding)
	server.FromPeer(mux, transport.PathMembers, server.Infallible(a.members.ServeMembers))
	server.FromPeer(mux, transport.PathJoin, server.Infallible(a.members.ServeJoin))
	server.FromPeer(mux, api.PathMember, server.Infallible(a.admin.ServeMember))
	server.FromPeer(mux, backup.Path, server.Infallible(a.archive.serveBackup))
	server.FromPeer(mux, pagecheck.Path, server.Infallible(a.pages.serve))
	server.FromPeer(mux, history.Path, a.history.serve)
	server.FromPeer(mux, indexes.Path, a.indexes.serve)
	server.FromPeer(mux, pgimport.Path, server.Infallible(a.serveImport))
	server.FromPeer(mux, api.PathUpgrade, func(ctx context.Context, _ cluster.Identity, q api.UpgradeRequest) (api.UpgradeReply, error) {
		return a.upgrade.Serve(ctx, q), nil
	})
	server.FromPeer(mux, api.PathRollback, func(ctx context.Context, _ cluster.Identity, q api.RollbackRequest) (api.RollbackReply, error) {
		return a.rollback.Serve(ctx, q), nil
	})
	mux.HandleFunc("POST "+api.PathTunnel, a.undo.ServePeer)
	mux.HandleFunc("GET "+transport.PathLinkSet, a.upgrade.ServeLinkSet)
	server.FromPeer(mux, api.PathNotifyTest, server.Infallible(a.status.Notifications.ServePeerTest))
	mux.HandleFunc("POST "+transport.PathRepair, a.serveRepair)
	server.FromPeer(mux, transport.PathFullCopy, a.admin.ServeFullCopy)
	server.FromPeer(mux, transport.PathRead, a.store.ServeRead)
	server.FromPeer(mux, transport.PathPropose, a.store.ServePropose)
	server.FromPeer(mux, transport.PathStatus, func(_ context.Context, _ cluster.Identity, req status.Request) (api.Local, error) {
		if !req.Routine {
			a.RequestLinkCheck()
		}
		return a.status.Local(), nil
	})
	server.FromPeer(mux, transport.PathCommand, func(ctx context.Context, _ cluster.Identity, c cluster.Command) (api.Reply, error) {
		return a.admin.Run(ctx, c)
	})
	server.FromPeer(mux, transport.PathAttend, func(context.Context, cluster.Identity, struct{}) (struct{}, error) {
		if a.inst != nil {
			a.inst.Attend()
		}
		return struct{}{}, nil
	})
	server.FromPeer(mux, transport.PathCredential, func(_ context.Context, from cluster.Identity, _ struct{}) (certs.Credential, error) {
		if a.inst == nil {
			return certs.Credential{}, errors.New("a witness has no Postgres")
		}
		return a.inst.Issue(from.Name)
	})
	return mux
}

// adminRoutes returns the requests that this agent answers on the admin socket.
func (a *agent) adminRoutes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /status", func(w http.ResponseWriter, r *http.Request) { server.Reply(w, a.status.Cluster(r.Context()), nil) })
	mux.HandleFunc("GET "+guard.PathAccepted, func(w http.ResponseWriter, _ *http.Request) {
		if !a.obs.Latest().Known {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	mux.HandleFunc("GET "+api.PathConfig, a.reload.serveConfig)
	mux.HandleFunc("POST /reload", func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), commands.AnswerTimeout)
		defer cancel()
		out, err := a.reload.reload(ctx)
		server.Reply(w, out, err)
	})
	mux.HandleFunc("POST "+backup.Path, a.archive.serveBackupAdmin)
	mux.HandleFunc("POST "+pagecheck.Path, server.FromAdmin(a.pages.serveAdmin))
	mux.HandleFunc("POST "+history.Path, server.FromAdmin(a.history.serveAdmin))
	mux.HandleFunc("POST "+indexes.Path, server.FromAdmin(a.indexes.serveAdmin))
	mux.HandleFunc("POST "+api.PathCluster, server.FromAdmin(a.admin.ServeCluster))
	mux.HandleFunc("POST "+api.PathSettings, server.FromAdmin(a.admin.ServeSettings))
	mux.HandleFunc("POST "+api.PathMember, server.FromAdmin(a.admin.RunOnMember))
	mux.HandleFunc("POST "+pgimport.Path, server.FromAdmin(a.imports.Serve))
	mux.HandleFunc("POST "+api.PathUpgrade, server.FromAdmin(a.upgrade.Serve))
	mux.HandleFunc("POST "+api.PathRollback, server.FromAdmin(a.rollback.Serve))
	mux.HandleFunc("POST "+api.PathTunnel, a.undo.ServeAdmin)
	mux.HandleFunc("POST "+api.PathProxies, server.FromAdmin(a.proxies.serveAdmin))
	mux.HandleFunc("POST "+api.PathRotate, server.FromAdmin(a.rotator.serve))
	mux.HandleFunc("POST "+api.PathDisconnect, server.FromAdmin(a.admin.Disconnect))
	mux.HandleFunc("POST "+api.PathNotifyTest, server.FromAdmin(a.status.Notifications.ServeTest))
	mux.HandleFunc("POST /command", func(w http.ResponseWriter, r *http.Request) {
		var c cluster.Command
		b, err := io.ReadAll(io.LimitReader(r.Body, transport.MaxBody))
		if err == nil {
			err = json.Unmarshal(b, &c)
		}
		var out any
		if err == nil {
			out, err = a.admin.Run(r.Context(), c)
		}
		server.Reply(w, out, err)
	})
	return mux
}

// serveRepair sends another member the pages that its data directory lacks.
func (a *agent) serveRepair(w http.ResponseWriter, r *http.Request) {
	if a.inst == nil {
		http.Error(w, "a witness has no Postgres", http.StatusBadRequest)
		return
	}
	transport.ServeStream(r)
	if err := a.inst.ServeRepair(r.Context(), r.Body, flushingWriter{w}); err != nil {
		a.Log.Warn("cannot serve a repair", "member", transport.IdentityOf(r.TLS.PeerCertificates[0]).Name, "error", err)
	}
}

type flushingWriter struct{ w http.ResponseWriter }

func (f flushingWriter) Write(p []byte) (int, error) {
	n, err := f.w.Write(p)
	if err != nil {
		return n, err
	}
	return n, http.NewResponseController(f.w).Flush()
}
