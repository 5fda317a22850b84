package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/pagecheck"
	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// listen opens the admin socket.
func (a *adminServer) listen() (func(), error) {
	if err := os.MkdirAll(a.c.Run, 0o755); err != nil {
		return nil, fmt.Errorf("create the runtime directory: %w", err)
	}
	path := api.AdminSocket(a.c.Run)
	d := net.Dialer{Timeout: time.Second}
	if c, err := d.DialContext(a.ctx, "unix", path); err == nil {
		_ = c.Close()
		return nil, fmt.Errorf("%w: another agent is using the runtime directory %s", ErrRefused, a.c.Run)
	}
	_ = os.Remove(path)
	// Its mode is that of the socket before it has a name: a name in Postgres's user's
	// directory may be another file's by the time that its mode is changed.
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var err error
		return errors.Join(c.Control(func(fd uintptr) { err = syscall.Fchmod(int(fd), 0o600) }), err)
	}}
	l, err := lc.Listen(a.ctx, "unix", path)
	if err != nil {
		return nil, fmt.Errorf("listen on the admin socket: %w", err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /status", func(w http.ResponseWriter, r *http.Request) { reply(w, a.status.cluster(r.Context()), nil) })
	mux.HandleFunc("GET "+pathAccepted, func(w http.ResponseWriter, _ *http.Request) {
		if !a.obs.now().Known {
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
	mux.HandleFunc("POST "+pagecheck.Path, fromAdmin(a.archive.pages.serveAdmin))
	mux.HandleFunc("POST "+api.PathCluster, a.serveCluster)
	mux.HandleFunc("POST "+api.PathSettings, fromAdmin(a.serveSettings))
	mux.HandleFunc("POST "+api.PathMember, fromAdmin(a.onMember))
	mux.HandleFunc("POST "+pgimport.Path, fromAdmin(a.imports.Serve))
	mux.HandleFunc("POST "+api.PathUpgrade, fromAdmin(a.upgrade.serve))
	mux.HandleFunc("POST "+api.PathProxies, fromAdmin(a.proxies.serveAdmin))
	mux.HandleFunc("POST "+api.PathDisconnect, fromAdmin(a.disconnect))
	mux.HandleFunc("POST "+api.PathNotifyTest, fromAdmin(a.status.notify.serveTest))
	mux.HandleFunc("POST /command", func(w http.ResponseWriter, r *http.Request) {
		var c cluster.Command
		b, err := io.ReadAll(io.LimitReader(r.Body, transport.MaxBody))
		if err == nil {
			err = json.Unmarshal(b, &c)
		}
		var out any
		if err == nil {
			out, err = a.command(r.Context(), c)
		}
		reply(w, out, err)
	})
	s := &http.Server{Handler: mux, ReadHeaderTimeout: transport.FirstByteTimeout}
	a.work.Go(func() { _ = s.Serve(l) })
	return func() { _ = s.Close() }, nil
}
