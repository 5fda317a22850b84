package server

import (
	"crypto/tls"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/certrenew"
	"github.com/holdfast-db/holdfast/internal/node/certwatch"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// membersOnly rejects the requests of removed members, also on connections that are already open.
func membersOnly(p *process.Process, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != transport.PathMembers && r.URL.Path != transport.PathJoin && !p.IsMember(r.TLS.PeerCertificates[0]) {
			http.Error(w, "not a member of this cluster", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// ListenPeers serves routes to the other agents until stop is called.
func ListenPeers(p *process.Process, m *transport.Mux, conf *tls.Config, certs *certwatch.Watcher, routes http.Handler) (stop func()) {
	s := &http.Server{Handler: withRenewal(p, certs, membersOnly(p, routes)), TLSConfig: conf, ReadHeaderTimeout: transport.FirstByteTimeout,
		ConnContext: transport.WithConn, ErrorLog: slog.NewLogLogger(p.Log.Handler(), slog.LevelDebug)}
	p.Work.Go(func() { _ = s.Serve(tls.NewListener(m.Listen(transport.Requests), conf)) })
	return func() { _ = s.Close() }
}

// withRenewal serves `holdfast cert renew`, whose client is not a member.
func withRenewal(p *process.Process, certs *certwatch.Watcher, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != certrenew.Path || transport.NodeOf(*r.TLS) != certrenew.AdminName {
			next.ServeHTTP(w, r)
			return
		}
		var err error
		if r.Method == http.MethodPost {
			err = installRenewal(certs, io.LimitReader(r.Body, transport.MaxBody))
		}
		Reply(w, p.Roster.Current(), err)
	})
}

func installRenewal(certs *certwatch.Watcher, body io.Reader) error {
	var r pki.Renewal
	if err := json.NewDecoder(body).Decode(&r); err != nil {
		return err
	}
	return certs.Install(r)
}
