package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/sqlite/guest"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// execGrace is the time from SIGTERM to SIGKILL for a command whose host has stopped being the primary.
const execGrace = 5 * time.Second

// Outcomes of Exec.
var (
	ErrNotPrimary   = errors.New("this host is not the primary")
	ErrPrimaryEnded = errors.New("stopped the command, because this host is no longer the primary; its last commit may or may not have been kept")
)

// serveExec hands a connection from the control socket to the primary.
func (n *node) serveExec(w http.ResponseWriter, _ *http.Request) {
	serve := n.host.ExecServer()
	if serve == nil {
		w.WriteHeader(http.StatusConflict)
		return
	}
	upgrade(w, serve)
}

// upgrade is the other end of statedir.UpgradeControl.
func upgrade(w http.ResponseWriter, serve func(net.Conn)) {
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Time{})
	fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\n\r\n")
	serve(conn)
}

// Exec runs a command whose commits wait for the standby, if this host is the primary of path. It returns the error of cmd.Wait.
// signals are passed on to the command.
func Exec(ctx context.Context, path string, cmd *exec.Cmd, signals <-chan os.Signal) error {
	conn, err := connectExec(ctx, path)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	var g *gate.Gate
	gateErr := gate.Start(func(started *gate.Gate) { g, err = started, cmd.Start() })
	switch {
	case errors.Is(gateErr, syscall.EBUSY):
		return errkind.Invalid("this process is behind a gate already, as is everything that --exec starts: run the command directly")
	case gateErr != nil:
		return errkind.Refuse("the command's commits could not wait for a standby: %w", gateErr)
	case err != nil:
		return errkind.Invalid("%w", err)
	}
	ended, exited := make(chan struct{}), make(chan error, 1)
	go func() {
		g.Relay(conn)
		close(ended)
	}()
	go func() { exited <- cmd.Wait() }()
	var outcome error
	var kill <-chan time.Time
	for {
		select {
		case err := <-exited:
			if err != nil && wait.Received(ended) {
				return ErrPrimaryEnded
			}
			return cmp.Or(outcome, err)
		case signal := <-signals:
			_ = cmd.Process.Signal(signal)
		case <-ended:
			ended, outcome, kill = nil, ErrPrimaryEnded, time.After(execGrace)
			_ = cmd.Process.Signal(syscall.SIGTERM)
		case <-kill:
			_ = cmd.Process.Kill()
		}
	}
}

func connectExec(ctx context.Context, path string) (net.Conn, error) {
	managed, _, err := findManaged(path)
	if err != nil {
		return nil, err
	}
	conn, status, err := statedir.UpgradeControl(ctx, managed, guest.GateRoute)
	stopped := errors.Is(err, statedir.ErrNotRunning) && fileops.MayExist(managed+layout.StateSuffix)
	switch {
	case stopped, isDisconnect(err), status == http.StatusConflict:
		return nil, ErrNotPrimary
	case status == http.StatusNotFound:
		return nil, errkind.Refuse("the running holdfast is another release than this program, so the command's commits could not wait for a standby: restart holdfast")
	case err != nil:
		return nil, explainControl(path, err)
	}
	return conn, nil
}
