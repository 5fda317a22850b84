package statedir

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"
)

var controlClients = map[string]func(ctx context.Context, db string) error{
	"call": func(ctx context.Context, db string) error {
		return CallControl(ctx, db, "/call", struct{}{}, new(struct{}))
	},
	"upgrade": func(ctx context.Context, db string) error {
		conn, _, err := UpgradeControl(ctx, db, "/upgrade")
		if err != nil {
			return err
		}
		return conn.Close()
	},
}

func lockTemporary(t *testing.T) (db string, d *Dir) {
	db = filepath.Join(t.TempDir(), "db")
	d, err := Lock(db)
	check(t, err)
	t.Cleanup(d.Close)
	return db, d
}

func serveControl(t *testing.T, d *Dir, handler http.HandlerFunc) {
	stop, err := d.ServeControl(t.Context(), handler)
	check(t, err)
	t.Cleanup(stop)
}

// On a busy host, the socket's life can end before a connection has been accepted.
func TestCommandOutlastsTheSocket(t *testing.T) {
	for name, send := range controlClients {
		t.Run(name, func(t *testing.T) {
			db, d := lockTemporary(t)
			listener, err := new(net.ListenConfig).Listen(t.Context(), "unix", socketPath(d.Handle, controlSocket))
			check(t, err)
			result := make(chan error, 1)
			go func() { result <- send(t.Context(), db) }()
			awaitConnection(t, listener.(*net.UnixListener))
			check(t, listener.Close())

			serveControl(t, d, func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/upgrade" {
					w.WriteHeader(http.StatusSwitchingProtocols)
					return
				}
				fmt.Fprint(w, "{}")
			})
			check(t, <-result)
		})
	}
}

// awaitConnection accepts none.
func awaitConnection(t *testing.T, listener *net.UnixListener) {
	raw, err := listener.SyscallConn()
	check(t, err)
	check(t, raw.Control(func(fd uintptr) {
		for err = unix.EINTR; errors.Is(err, unix.EINTR); {
			_, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, -1)
		}
	}))
	check(t, err)
}

func TestCommandThatWasReadIsNotRepeated(t *testing.T) {
	for name, send := range controlClients {
		t.Run(name, func(t *testing.T) {
			db, d := lockTemporary(t)
			var requests atomic.Int32
			serveControl(t, d, func(_ http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
				requests.Add(1)
				panic(http.ErrAbortHandler)
			})
			if err := send(t.Context(), db); err == nil || requests.Load() != 1 {
				t.Errorf("%d requests arrived, and the error is %v", requests.Load(), err)
			}
		})
	}
}
