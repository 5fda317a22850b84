package sqlite

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// The state directory lies among the application's data, and many programs that copy a directory fail
// at a socket. So Litestream's socket is unlinked once it works, and ours exists only while a command asks for it.

const (
	litestreamSocket = "litestream.sock"
	controlSocket    = "control.sock"
	doorbellFile     = "control" // a command changes its time to ask for controlSocket

	doorbellPoll = 50 * time.Millisecond
	socketLife   = 500 * time.Millisecond
)

// socketPath names a socket in dir within the 108 bytes that the kernel allows.
func socketPath(dir *os.File, name string) string { return descriptorPath(dir) + "/" + name }

func descriptorPath(f *os.File) string { return fmt.Sprint("/proc/self/fd/", f.Fd()) }

// litestreamPath returns a path at which the newest Litestream listens, and removes its socket from the directory.
func (d *stateDir) litestreamPath(ctx context.Context) (string, error) {
	d.socketMu.Lock()
	defer d.socketMu.Unlock()
	fresh, err := os.OpenFile(d.path(litestreamSocket), unix.O_PATH, 0)
	if errors.Is(err, fs.ErrNotExist) && d.socket != nil {
		return descriptorPath(d.socket), nil
	} else if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	// Litestream needs the name until it serves.
	if err := askSocket(ctx, descriptorPath(fresh), http.MethodGet, "/info", nil, &struct{}{}); err != nil {
		_ = fresh.Close()
		return "", err
	}
	if d.socket == nil {
		d.socket = fresh
	} else { // the number stays, because a request may be about to use it
		defer fresh.Close()
		if err := unix.Dup3(int(fresh.Fd()), int(d.socket.Fd()), unix.O_CLOEXEC); err != nil {
			return "", err
		}
	}
	_ = os.Remove(d.path(litestreamSocket))
	return descriptorPath(d.socket), nil
}

// serveControl answers the commands that callControl sends.
func (d *stateDir) serveControl(ctx context.Context, routes http.Handler) (stop func(), err error) {
	bell := d.path(doorbellFile)
	_ = os.Remove(d.path(controlSocket))
	if err := os.WriteFile(bell, nil, 0o600); err != nil {
		return nil, err
	}
	answered, err := os.Stat(bell)
	if err != nil {
		return nil, err
	}
	server := newServer(routes)
	stopAnswering := background(context.WithoutCancel(ctx), func(ctx context.Context) {
		every(ctx, doorbellPoll, func() {
			rung, err := os.Stat(bell)
			if err != nil || rung.ModTime().Equal(answered.ModTime()) {
				return
			}
			answered = rung
			if listener, err := new(net.ListenConfig).Listen(ctx, "unix", socketPath(d.handle, controlSocket)); err == nil { // otherwise the command times out
				go func() { _ = server.Serve(listener) }()
				wait.Sleep(ctx, socketLife)
				_ = listener.Close() // its connections stay
			}
		})
	})
	return func() {
		stopAnswering()
		stopServer(ctx, server)
		if d.inPlace() {
			_ = os.Remove(bell)
		}
	}, nil
}

// callControl sends a request to the process that manages db. It returns ErrNotRunning if there is none.
func callControl[Request, Reply any](ctx context.Context, db, route string, request Request, reply *Reply) error {
	dir, err := os.Open(db + stateSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return ErrNotRunning
	} else if err != nil {
		return err
	}
	defer dir.Close()
	for deadline := time.Now().Add(2 * requestTimeout); time.Now().Before(deadline); {
		err := postJSON(ctx, socketPath(dir, controlSocket), route, request, reply)
		if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ECONNREFUSED) {
			return err
		}
		if !isLocked(dir) {
			return ErrNotRunning
		}
		if err := os.Chtimes(socketPath(dir, doorbellFile), time.Time{}, time.Now()); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if !wait.Sleep(ctx, doorbellPoll/2) {
			return ctx.Err()
		}
	}
	return refuse("the process that has locked %s does not answer: see its log, and check the disk", dir.Name())
}

// isManaged reports whether a holdfast process has the state directory of db.
func isManaged(db string) (bool, error) {
	dir, err := os.Open(db + stateSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	defer dir.Close()
	return isLocked(dir), nil
}

func isLocked(dir *os.File) bool {
	if err := unix.Flock(int(dir.Fd()), unix.LOCK_SH|unix.LOCK_NB); err != nil {
		return true
	}
	_ = unix.Flock(int(dir.Fd()), unix.LOCK_UN)
	return false
}

// postJSON sends one request to a Unix socket.
func postJSON[Request, Reply any](ctx context.Context, socket, route string, request Request, reply *Reply) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	return askSocket(ctx, socket, http.MethodPost, route, body, reply)
}

func askSocket[Reply any](ctx context.Context, socket, method, route string, body []byte, reply *Reply) error {
	req, err := http.NewRequestWithContext(ctx, method, "http://localhost"+route, bytes.NewReader(body))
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
	return json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(reply)
}
