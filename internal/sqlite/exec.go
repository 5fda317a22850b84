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

const (
	// execGrace is the time from SIGTERM to SIGKILL for a command whose host has stopped being the primary.
	execGrace = 5 * time.Second
	// execPatience is how long a command waits for a primary. It covers the replacement of a lone host.
	execPatience = 2 * time.Minute
	execPoll     = 100 * time.Millisecond
	// execLookTimeout lets a host answer although the bucket hangs.
	execLookTimeout = 3 * time.Second
)

// Outcomes of Exec.
var (
	ErrNotPrimary   = errors.New("another host is the primary")
	ErrPrimaryEnded = errors.New("stopped the command, because this host is no longer the primary; its last commit may or may not have been kept")
)

// serveExec hands a connection from the control socket to the primary. The status is 409 if another host
// has been the primary while the caller has waited, and 503 if that is unknown.
func (n *node) serveExec(w http.ResponseWriter, r *http.Request) {
	if serve := n.host.ExecServer(); serve != nil {
		upgrade(w, serve)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), execLookTimeout)
	defer cancel()
	if waited, err := time.ParseDuration(r.URL.Query().Get("waited")); err == nil && n.host.SawPrimaryElsewhere(ctx, waited) {
		w.WriteHeader(http.StatusConflict)
		return
	}
	w.WriteHeader(http.StatusServiceUnavailable)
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
// It waits through a start or a handover, and returns ErrNotPrimary only if it knows of another primary. signals are passed on to the command.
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
	began := time.Now()
	for lastRan := began; ; {
		conn, status, err := statedir.UpgradeControl(ctx, managed, fmt.Sprintf("%s?waited=%dms", guest.GateRoute, time.Since(began).Milliseconds()))
		stopped := errors.Is(err, statedir.ErrNotRunning) && fileops.MayExist(managed+layout.StateSuffix)
		switch {
		case err == nil:
			return conn, nil
		case status == http.StatusConflict:
			return nil, ErrNotPrimary
		case status == http.StatusNotFound:
			return nil, errkind.Refuse("the running holdfast is another release than this program, so the command's commits could not wait for a standby: restart holdfast")
		case status == http.StatusServiceUnavailable, isDisconnect(err):
			lastRan = time.Now()
		case !stopped:
			return nil, explainControl(path, err)
		case time.Since(lastRan) > restartPatience:
			return nil, errkind.Refuse("the command was not run: holdfast is not running for %s, so this host cannot tell whether another is the primary; start holdfast, or remove the job from this host", path)
		}
		if time.Since(began) > execPatience {
			return nil, errkind.Refuse("the command was not run: this host has seen no primary of %s for %s; see `holdfast sqlite status`", path, execPatience)
		}
		if !wait.Sleep(ctx, execPoll) {
			return nil, fmt.Errorf("wait for a primary: %w", ctx.Err())
		}
	}
}
