package node

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

func reply(w http.ResponseWriter, out any, err error) {
	if err != nil {
		code := http.StatusServiceUnavailable
		if errors.Is(err, errConfig) {
			code = http.StatusUnprocessableEntity
		}
		http.Error(w, err.Error(), code)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(out)
}

// fromAdmin adapts a handler to the admin socket.
func fromAdmin[In, Out any](serve func(context.Context, In) Out) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var in In
		if err := json.NewDecoder(io.LimitReader(r.Body, transport.MaxBody)).Decode(&in); err != nil {
			reply(w, nil, err)
			return
		}
		reply(w, serve(r.Context(), in), nil)
	}
}

// handle serves a peer's request with a JSON body and response.
func handle[In, Out any](mux *http.ServeMux, path string, serve func(context.Context, cluster.Identity, In) (Out, error)) {
	mux.HandleFunc("POST "+path, func(w http.ResponseWriter, r *http.Request) {
		var in In
		var out Out
		err := json.NewDecoder(io.LimitReader(r.Body, transport.MaxBody)).Decode(&in)
		if err == nil || errors.Is(err, io.EOF) { // some requests have no body
			out, err = serve(r.Context(), transport.IdentityOf(r.TLS.PeerCertificates[0]), in)
		}
		reply(w, out, err)
	})
}

func infallible[In, Out any](serve func(context.Context, cluster.Identity, In) Out) func(context.Context, cluster.Identity, In) (Out, error) {
	return func(ctx context.Context, from cluster.Identity, in In) (Out, error) { return serve(ctx, from, in), nil }
}
