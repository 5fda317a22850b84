package node

import (
	"crypto/tls"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/certrenew"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// membersOnly rejects the requests of removed members, also on connections that are already open.
func membersOnly(p *process, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != pathMembers && r.URL.Path != pathJoin && !p.IsMember(r.TLS.PeerCertificates[0]) {
			http.Error(w, "not a member of this cluster", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// listenPeers serves routes to the other agents until stop is called.
func listenPeers(p *process, m *transport.Mux, conf *tls.Config, certs *certificates, routes http.Handler) (stop func()) {
	s := &http.Server{Handler: withRenewal(p, certs, membersOnly(p, routes)), TLSConfig: conf, ReadHeaderTimeout: transport.FirstByteTimeout,
		ConnContext: transport.WithConn, ErrorLog: slog.NewLogLogger(p.Log.Handler(), slog.LevelDebug)}
	p.Work.Go(func() { _ = s.Serve(tls.NewListener(m.Listen(transport.Requests), conf)) })
	return func() { _ = s.Close() }
}

// withRenewal serves `holdfast cert renew`, whose client is not a member.
func withRenewal(p *process, certs *certificates, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != certrenew.Path || transport.NodeOf(*r.TLS) != certrenew.AdminName {
			next.ServeHTTP(w, r)
			return
		}
		var err error
		if r.Method == http.MethodPost {
			err = installRenewal(certs, io.LimitReader(r.Body, transport.MaxBody))
		}
		reply(w, p.Roster.Current(), err)
	})
}

func installRenewal(certs *certificates, body io.Reader) error {
	var r pki.Renewal
	if err := json.NewDecoder(body).Decode(&r); err != nil {
		return err
	}
	return certs.Install(r)
}
