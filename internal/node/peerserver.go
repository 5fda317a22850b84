package node

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net/http"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/certrenew"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/pagecheck"
	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// membersOnly rejects the requests of removed members, also on connections that are already open.
func (p *process) membersOnly(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != pathMembers && r.URL.Path != pathJoin && !p.isMember(r.TLS.PeerCertificates[0]) {
			http.Error(w, "not a member of this cluster", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// listenPeers answers the requests of other agents until the result is called.
func (a *agent) listenPeers(m *transport.Mux, conf *tls.Config) (stop func()) {
	mux := http.NewServeMux()
	handle(mux, pathFounding, a.startup.serveFounding)
	handle(mux, pathMembers, infallible(a.members.serveRoster))
	handle(mux, pathJoin, infallible(a.members.serveJoin))
	handle(mux, api.PathMember, infallible(a.admin.serveMember))
	handle(mux, backup.Path, infallible(a.archive.serveBackup))
	handle(mux, pagecheck.Path, infallible(a.pages.serve))
	handle(mux, pgimport.Path, infallible(a.admin.serveImport))
	handle(mux, api.PathUpgrade, func(ctx context.Context, _ cluster.Identity, q api.UpgradeRequest) (api.UpgradeReply, error) {
		return a.upgrade.serve(ctx, q), nil
	})
	mux.HandleFunc("GET "+pathLinkSet, a.upgrade.serveLinkSet)
	handle(mux, api.PathNotifyTest, infallible(a.status.notify.servePeerTest))
	mux.HandleFunc("POST "+pathRepair, a.serveRepair)
	handle(mux, pathFullCopy, a.admin.serveFullCopy)
	handle(mux, pathRead, a.store.serveRead)
	handle(mux, pathPropose, a.store.servePropose)
	handle(mux, pathStatus, func(_ context.Context, _ cluster.Identity, req statusRequest) (api.Local, error) {
		if !req.Routine {
			a.checkLinks.Store(true)
		}
		return a.status.local(), nil
	})
	handle(mux, pathCommand, func(ctx context.Context, _ cluster.Identity, c cluster.Command) (api.Reply, error) {
		return a.admin.command(ctx, c)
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
	s := &http.Server{Handler: a.host.withRenewal(a.membersOnly(mux)), TLSConfig: conf, ReadHeaderTimeout: transport.FirstByteTimeout,
		ConnContext: transport.WithConn, ErrorLog: slog.NewLogLogger(a.log.Handler(), slog.LevelDebug)}
	a.work.Go(func() { _ = s.Serve(tls.NewListener(m.Listen(transport.Requests), conf)) })
	return func() { _ = s.Close() }
}

// withRenewal serves `holdfast cert renew`, whose client is not a member.
func (h *hostServices) withRenewal(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != certrenew.Path || transport.NodeOf(*r.TLS) != certrenew.AdminName {
			next.ServeHTTP(w, r)
			return
		}
		var err error
		if r.Method == http.MethodPost {
			err = h.installRenewal(io.LimitReader(r.Body, transport.MaxBody))
		}
		reply(w, h.roster.Current(), err)
	})
}
