// Package server runs the agent's three HTTP servers, and decides who may use each: the admin socket,
// the peer port and the health checks.
package server

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// Reply sends out as JSON, or err as text. The status is 422 for a rejected configuration, and 503 for any other error.
func Reply(w http.ResponseWriter, out any, err error) {
	if err != nil {
		code := http.StatusServiceUnavailable
		if errors.Is(err, process.ErrConfig) {
			code = http.StatusUnprocessableEntity
		}
		http.Error(w, err.Error(), code)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(out)
}

// FromAdmin adapts a handler to the admin socket.
func FromAdmin[In, Out any](serve func(context.Context, In) Out) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var in In
		if err := json.NewDecoder(io.LimitReader(r.Body, transport.MaxBody)).Decode(&in); err != nil {
			Reply(w, nil, err)
			return
		}
		Reply(w, serve(r.Context(), in), nil)
	}
}

// FromPeer serves a peer's request with a JSON body and response.
func FromPeer[In, Out any](mux *http.ServeMux, path string, serve func(context.Context, cluster.Identity, In) (Out, error)) {
	mux.HandleFunc("POST "+path, func(w http.ResponseWriter, r *http.Request) {
		var in In
		var out Out
		err := json.NewDecoder(io.LimitReader(r.Body, transport.MaxBody)).Decode(&in)
		if err == nil || errors.Is(err, io.EOF) { // some requests have no body
			out, err = serve(r.Context(), transport.IdentityOf(r.TLS.PeerCertificates[0]), in)
		}
		Reply(w, out, err)
	})
}

// Infallible adapts a handler that returns no error to FromPeer.
func Infallible[In, Out any](serve func(context.Context, cluster.Identity, In) Out) func(context.Context, cluster.Identity, In) (Out, error) {
	return func(ctx context.Context, from cluster.Identity, in In) (Out, error) { return serve(ctx, from, in), nil }
}
