package server

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/process"
)

// ListenAdmin serves routes on the admin socket until stop is called.
func ListenAdmin(p *process.Process, routes http.Handler) (stop func(), err error) {
	if err := os.MkdirAll(p.Config.Run, 0o755); err != nil {
		return nil, fmt.Errorf("create the runtime directory: %w", err)
	}
	path := api.AdminSocket(p.Config.Run)
	d := net.Dialer{Timeout: time.Second}
	if c, err := d.DialContext(p.Ctx, "unix", path); err == nil {
		_ = c.Close()
		return nil, fmt.Errorf("%w: another agent is using the runtime directory %s", process.ErrRefused, p.Config.Run)
	}
	_ = os.Remove(path)
	// The mode is set before the bind. The directory belongs to the Postgres user, who could
	// replace the path with another file before a chmod.
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var err error
		return errors.Join(c.Control(func(fd uintptr) { err = syscall.Fchmod(int(fd), 0o600) }), err)
	}}
	l, err := lc.Listen(p.Ctx, "unix", path)
	if err != nil {
		return nil, fmt.Errorf("listen on the admin socket: %w", err)
	}
	s := &http.Server{Handler: routes} // no timeout: only its owner can connect, and a busy host can hold a command up for seconds
	p.Work.Go(func() { _ = s.Serve(l) })
	return func() { _ = s.Close() }, nil
}
