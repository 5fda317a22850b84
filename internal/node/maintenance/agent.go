package maintenance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// dialLocal connects to a Unix socket, and says who listens there.
func dialLocal(ctx context.Context, socket string) (conn *net.UnixConn, peer *unix.Ucred, err error) {
	if conn, err = (&net.Dialer{}).DialUnix(ctx, "unix", nil, &net.UnixAddr{Net: "unix", Name: socket}); err != nil {
		return nil, nil, err
	}
	raw, controlErr := conn.SyscallConn()
	if controlErr == nil {
		controlErr = raw.Control(func(fd uintptr) { peer, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED) })
	}
	if err := errors.Join(controlErr, err); err != nil {
		_ = conn.Close()
		return nil, nil, err
	}
	return conn, peer, nil
}

// ConfigInForce returns the configuration of the agent that runs with file, which may since have got errors, or nil.
// Only this user's agent counts: the answer names programs to run, and the Postgres user could replace the socket.
func ConfigInForce(ctx context.Context, file string) *config.Node {
	run := config.RunDirOf(file)
	if run == "" {
		return nil
	}
	conn, peer, err := dialLocal(ctx, api.AdminSocket(run))
	if err != nil {
		return nil
	}
	defer func() { _ = conn.Close() }()
	if int(peer.Uid) != os.Geteuid() {
		return nil
	}
	client := http.Client{Timeout: configWithin, Transport: &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return conn, nil }}}
	request, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://agent"+api.PathConfig, nil) // a constant URL
	response, err := client.Do(request)
	if err != nil {
		return nil
	}
	defer func() { _ = response.Body.Close() }()
	text, _ := io.ReadAll(response.Body) // an incomplete text does not parse
	if c, err := config.ParseNode(file, text); err == nil && c.Run == run {
		return c
	}
	return nil
}

// PostgresRuns reports whether a server uses the node's data directory.
func PostgresRuns(c *config.Node) bool {
	self, _ := c.Self()
	return !self.Witness && len(proc.InDataDir(fileops.ResolveSymlinks(c.Postgres.Data))) > 0
}

// CheckNoPostgres finds this node's Postgres by its socket, where postgres.data no longer leads to it.
func CheckNoPostgres(ctx context.Context, c *config.Node) error {
	self, _ := c.Self()
	_, port := process.SplitAddress(self.Postgres)
	conn, peer, err := dialLocal(ctx, postmaster.SocketPath(c.Run, port))
	if err != nil {
		return nil //nolint:nilerr // nothing listens
	}
	_ = conn.Close()
	dir, _ := os.Readlink(fmt.Sprintf("/proc/%d/cwd", peer.Pid))
	return c.At("postgres.data", fmt.Errorf("this node's Postgres (pid %d) still runs in %s: change the path back, and run `holdfast node stop` before you move the directory",
		peer.Pid, cmp.Or(dir, "another directory")))
}

// openAgent returns a pidfd of the process that listens on socket.
func openAgent(ctx context.Context, socket string) (int, error) {
	conn, peer, err := dialLocal(ctx, socket)
	if err != nil {
		return 0, err
	}
	defer func() { _ = conn.Close() }()
	return unix.PidfdOpen(int(peer.Pid), 0)
}

// terminate sends SIGTERM, then SIGKILL, and waits for the process to exit.
func terminate(pidfd int) error {
	for _, signal := range []unix.Signal{unix.SIGTERM, unix.SIGKILL} {
		if err := unix.PidfdSendSignal(pidfd, signal, nil, 0); err != nil && !errors.Is(err, unix.ESRCH) {
			return err
		}
		for deadline := time.Now().Add(agentExitWithin / 2); time.Now().Before(deadline); {
			if n, _ := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, 100); n > 0 {
				return nil
			}
		}
	}
	return errors.New("the process does not exit")
}
