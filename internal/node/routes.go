package node

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/pagecheck"
	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// peerRoutes returns the requests that this agent answers for the other agents.
func (a *agent) peerRoutes() http.Handler {
	mux := http.NewServeMux()
	handle(mux, pathFounding, a.startup.ServeFounding)
	handle(mux, pathMembers, infallible(a.members.ServeMembers))
	handle(mux, pathJoin, infallible(a.members.ServeJoin))
	handle(mux, api.PathMember, infallible(a.admin.ServeMember))
	handle(mux, backup.Path, infallible(a.archive.serveBackup))
	handle(mux, pagecheck.Path, infallible(a.pages.serve))
	handle(mux, pgimport.Path, infallible(a.serveImport))
	handle(mux, api.PathUpgrade, func(ctx context.Context, _ cluster.Identity, q api.UpgradeRequest) (api.UpgradeReply, error) {
		return a.upgrade.Serve(ctx, q), nil
	})
	mux.HandleFunc("GET "+pathLinkSet, a.upgrade.ServeLinkSet)
	handle(mux, api.PathNotifyTest, infallible(a.status.Notifications.ServePeerTest))
	mux.HandleFunc("POST "+pathRepair, a.serveRepair)
	handle(mux, pathFullCopy, a.admin.ServeFullCopy)
	handle(mux, pathRead, a.store.ServeRead)
	handle(mux, pathPropose, a.store.ServePropose)
	handle(mux, pathStatus, func(_ context.Context, _ cluster.Identity, req statusRequest) (api.Local, error) {
		if !req.Routine {
			a.CheckLinks.Store(true)
		}
		return a.status.Local(), nil
	})
	handle(mux, pathCommand, func(ctx context.Context, _ cluster.Identity, c cluster.Command) (api.Reply, error) {
		return a.admin.Run(ctx, c)
	})
	handle(mux, pathAttend, func(context.Context, cluster.Identity, struct{}) (struct{}, error) {
		if a.inst != nil {
			a.inst.Attend()
		}
		return struct{}{}, nil
	})
	handle(mux, pathCredential, func(_ context.Context, from cluster.Identity, _ struct{}) (instance.Credential, error) {
		if a.inst == nil {
			return instance.Credential{}, errors.New("a witness has no Postgres")
		}
		return a.inst.Issue(from.Name)
	})
	return mux
}

// adminRoutes returns the requests that this agent answers on the admin socket.
func (a *agent) adminRoutes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /status", func(w http.ResponseWriter, r *http.Request) { reply(w, a.status.Cluster(r.Context()), nil) })
	mux.HandleFunc("GET "+pathAccepted, func(w http.ResponseWriter, _ *http.Request) {
		if !a.obs.Latest().Known {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	mux.HandleFunc("POST /reload", func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), answerWithin)
		defer cancel()
		out, err := a.reload.reload(ctx)
		reply(w, out, err)
	})
	mux.HandleFunc("POST "+backup.Path, a.archive.serveBackupAdmin)
	mux.HandleFunc("POST "+pagecheck.Path, fromAdmin(a.pages.serveAdmin))
	mux.HandleFunc("POST "+api.PathCluster, fromAdmin(a.admin.ServeCluster))
	mux.HandleFunc("POST "+api.PathSettings, fromAdmin(a.admin.ServeSettings))
	mux.HandleFunc("POST "+api.PathMember, fromAdmin(a.admin.RunOnMember))
	mux.HandleFunc("POST "+pgimport.Path, fromAdmin(a.imports.Serve))
	mux.HandleFunc("POST "+api.PathUpgrade, fromAdmin(a.upgrade.Serve))
	mux.HandleFunc("POST "+api.PathProxies, fromAdmin(a.proxies.serveAdmin))
	mux.HandleFunc("POST "+api.PathDisconnect, fromAdmin(a.admin.Disconnect))
	mux.HandleFunc("POST "+api.PathNotifyTest, fromAdmin(a.status.Notifications.ServeTest))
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
		reply(w, out, err)
	})
	return mux
}
