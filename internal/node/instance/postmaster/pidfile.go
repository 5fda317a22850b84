package postmaster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// identifyChild reads a just-started postmaster from /proc. It kills one that stays hidden,
// because the agent could not fence its sessions and walreceivers.
func identifyChild(pid int) (proc.Process, error) {
	for began := time.Now(); proc.Hidden(pid); time.Sleep(time.Millisecond) { // hidepid hides it until exec completes
		if time.Since(began) > discoverTimeout {
			_ = unix.Kill(-pid, unix.SIGKILL)
			go func() { _, _ = unix.Wait4(pid, nil, 0, nil) }()
			return proc.Process{}, errors.New("/proc hides Postgres from the agent: grant the agent CAP_SYS_PTRACE, or mount /proc without hidepid")
		}
	}
	p, _ := proc.Read(pid)
	p.PID = pid // it may have exited already
	return p, nil
}

// pidFileIsStale is asked when /proc shows no server. It reports whether the process in
// postmaster.pid is known to be gone, and fails if that process still listens.
func (pm *Postmaster) pidFileIsStale(ctx context.Context) (bool, error) {
	text, _ := pm.ReadAsPostgres(filepath.Join(pm.DataDir, "postmaster.pid"))
	lines := strings.Split(string(text), "\n")
	if len(lines) < 2 || fileops.ResolveSymlinks(lines[1]) != pm.DataDir { // missing, torn or copied
		return true, nil
	}
	pid, _ := strconv.Atoi(strings.TrimPrefix(lines[0], "-")) // negative in single-user mode
	// A listener in another PID namespace has PID 0.
	if listener, ok := listenerPID(ctx, SocketPath(SocketOf(pm.DataDir))); ok && (listener == 0 || listener == pid && proc.Unidentified(pid)) {
		return false, fmt.Errorf("a Postgres that the agent cannot inspect is running on %s (pid %d): stop it", pm.DataDir, pid)
	}
	return !proc.Unidentified(pid), nil
}

// listenerPID returns the process that listens on a Unix socket.
func listenerPID(ctx context.Context, path string) (pid int, ok bool) {
	c, err := (&net.Dialer{Timeout: time.Second}).DialContext(ctx, "unix", path)
	if err != nil {
		return 0, false
	}
	defer func() { _ = c.Close() }()
	if raw, err := c.(*net.UnixConn).SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			if peer, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
				pid = int(peer.Pid)
			}
		})
	}
	return pid, true
}

// SocketPath returns the Unix socket of a server that listens in dir.
func SocketPath(dir string, port int) string {
	return filepath.Join(dir, ".s.PGSQL."+strconv.Itoa(port))
}

// SocketOf reads where a server listens from postmaster.pid.
func SocketOf(dir string) (socket string, port int) {
	data, _ := os.ReadFile(filepath.Join(dir, "postmaster.pid"))
	lines := strings.Split(string(data), "\n")
	if len(lines) > 4 {
		port, _ = strconv.Atoi(strings.TrimSpace(lines[3]))
		socket = strings.TrimSpace(lines[4])
	}
	return socket, port
}
