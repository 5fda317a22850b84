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

func Infallible[In, Out any](serve func(context.Context, cluster.Identity, In) Out) func(context.Context, cluster.Identity, In) (Out, error) {
	return func(ctx context.Context, from cluster.Identity, in In) (Out, error) { return serve(ctx, from, in), nil }
}
