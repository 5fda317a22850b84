package statedir

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/filelock"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// The state directory lies among the application's data, and many programs that copy a directory fail
// at a socket. So ours exists only while a command asks for it.

const (
	controlSocket = "control.sock"
	doorbellFile  = "control" // a command changes its time to ask for controlSocket

	socketTimeout = 5 * time.Second
	doorbellPoll  = 100 * time.Millisecond
	socketLife    = 500 * time.Millisecond
)

// socketPath names a socket in dir within the 108 bytes that the kernel allows.
func socketPath(dir *os.File, name string) string {
	return fmt.Sprint("/proc/self/fd/", dir.Fd(), "/", name)
}

// ServeControl answers the commands that CallControl sends.
func (d *Dir) ServeControl(ctx context.Context, routes http.Handler) (stop func(), err error) {
	bell := d.Path(doorbellFile)
	_ = os.Remove(d.Path(controlSocket))
	if err := os.WriteFile(bell, nil, 0o600); err != nil {
		return nil, err
	}
	answered, err := os.Stat(bell)
	if err != nil {
		return nil, err
	}
	server := routine.NewServer(routes)
	stopAnswering := routine.Background(context.WithoutCancel(ctx), func(ctx context.Context) {
		routine.Every(ctx, doorbellPoll, func() {
			rung, err := os.Stat(bell)
			if err != nil || rung.ModTime().Equal(answered.ModTime()) {
				return
			}
			answered = rung
			if listener, err := new(net.ListenConfig).Listen(ctx, "unix", socketPath(d.Handle, controlSocket)); err == nil { // otherwise the command times out
				go func() { _ = server.Serve(listener) }()
				wait.Sleep(ctx, socketLife)
				_ = listener.Close() // its connections stay
			}
		})
	})
	return func() {
		stopAnswering()
		routine.StopServer(ctx, server)
		if d.InPlace() {
			_ = os.Remove(bell)
		}
	}, nil
}

// CallControl sends a request to the process that manages db. It returns ErrNotRunning if there is none.
func CallControl[Request, Reply any](ctx context.Context, db, route string, request Request, reply *Reply) error {
	return reachControl(ctx, db, func(socket string) error { return postJSON(ctx, socket, route, request, reply) })
}

// UpgradeControl is CallControl for a route that takes the connection over. It returns none for another status than 101.
func UpgradeControl(ctx context.Context, db, route string) (conn net.Conn, status int, err error) {
	err = reachControl(ctx, db, func(socket string) (err error) {
		conn, status, err = postUpgrade(ctx, socket, route)
		return err
	})
	return conn, status, err
}

func postUpgrade(ctx context.Context, socket, route string) (conn net.Conn, status int, err error) {
	conn, err = new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return nil, 0, err
	}
	_ = conn.SetDeadline(time.Now().Add(2 * socketTimeout))
	var answer *http.Response
	_, err = fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: localhost\r\n\r\n", route)
	if err == nil {
		answer, err = http.ReadResponse(bufio.NewReader(conn), nil) //nolint:bodyclose // it ends with the connection
	}
	if err == nil && answer.StatusCode == http.StatusSwitchingProtocols {
		return conn, answer.StatusCode, conn.SetDeadline(time.Time{})
	}
	_ = conn.Close()
	if err != nil {
		return nil, 0, err
	}
	return nil, answer.StatusCode, ErrUnknownRoute
}

// isUndelivered reports whether the other process cannot have read the request. A listener that closes resets
// the connections that it has not accepted yet. A Unix socket that closes with nothing unread gives EOF.
func isUndelivered(err error) bool {
	noListener := errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)
	return noListener || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// reachControl calls send until the request has reached the control socket.
func reachControl(ctx context.Context, db string, send func(socket string) error) error {
	dir, err := os.Open(db + layout.StateSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return ErrNotRunning
	} else if err != nil {
		return err
	}
	defer dir.Close()
	for deadline := time.Now().Add(2 * socketTimeout); time.Now().Before(deadline); {
		err := send(socketPath(dir, controlSocket))
		if !isUndelivered(err) {
			return err
		}
		if !isLocked(dir) {
			return ErrNotRunning
		}
		if err := os.Chtimes(socketPath(dir, doorbellFile), time.Time{}, time.Now()); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if !wait.Sleep(ctx, doorbellPoll/10) {
			return ctx.Err()
		}
	}
	return errkind.Refuse("the process that has locked %s does not answer: see its log, and check the disk", dir.Name())
}

// IsManaged reports whether a holdfast process has the state directory of db.
func IsManaged(db string) (bool, error) {
	dir, err := os.Open(db + layout.StateSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	defer dir.Close()
	return isLocked(dir), nil
}

// ManagedBy returns the database or the directory whose state directory a process has open.
func ManagedBy(pid int) (string, error) {
	var open []string
	process, err := procfs.NewProc(pid)
	if err == nil {
		open, err = process.FileDescriptorTargets()
	}
	if err != nil {
		return "", errkind.Invalid("cannot look at process %d: %w; check the ID, and run as its user", pid, err)
	}
	for _, path := range open {
		db, isState := strings.CutSuffix(path, layout.StateSuffix)
		if isState && fileops.MayExist(filepath.Join(path, doorbellFile)) { // the databases of a directory have none
			return cmp.Or(layout.RootOf(db), db), nil
		}
	}
	return "", errkind.Refuse("process %d manages no database: give the ID of a running `holdfast sqlite`", pid)
}

func isLocked(dir *os.File) bool {
	if err := filelock.TryShared(dir); err != nil {
		return true
	}
	_ = filelock.Unlock(dir)
	return false
}

// postJSON sends one request to a Unix socket.
func postJSON[Request, Reply any](ctx context.Context, socket, route string, request Request, reply *Reply) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://localhost"+route, bytes.NewReader(body))
	if err != nil {
		return err
	}
	transport := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode == http.StatusNotFound && resp.Header.Get("Content-Type") != "application/json" {
		return ErrUnknownRoute
	}
	return json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(reply)
}

// HasDoorbell reports whether commands can still reach this process.
func (d *Dir) HasDoorbell() bool { return fileops.MayExist(d.Path(doorbellFile)) }

// ErrUnknownRoute means that the process does not know a command.
var ErrUnknownRoute = errors.New("unknown command")

// ErrNotRunning means that no process is following into the file.
var ErrNotRunning = errors.New("no standby process is running")
