package node

import (
	"net/http"

	"github.com/holdfast-db/holdfast/internal/node/transport"
)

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
