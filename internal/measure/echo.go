package measure

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"fmt"
	"io"
	"net"
	"strings"
	"time"
)

// ListenEcho returns a listener for ServeEcho, and its address in the form ADDR/TOKEN.
// The listener accepts only connections from DialEcho with that address.
func ListenEcho(ctx context.Context, addr string) (net.Listener, string, error) {
	l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", addr)
	if err != nil {
		return nil, "", fmt.Errorf("listen for round trips: %w", err)
	}
	token := rand.Text()
	return tokenListener{l, token}, l.Addr().String() + "/" + token, nil
}

// DialEcho connects to an address that ListenEcho returned.
func DialEcho(ctx context.Context, address string) (net.Conn, error) {
	addr, token, _ := strings.Cut(address, "/")
	conn, err := (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, "tcp", addr)
	if err == nil {
		_, _ = io.WriteString(conn, token) // the first round trip reports a failure
	}
	return conn, err
}

// tokenListener returns only connections that begin with its token.
type tokenListener struct {
	net.Listener
	token string
}

func (l tokenListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		got := make([]byte, len(l.token))
		_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
		if _, err := io.ReadFull(conn, got); err == nil && subtle.ConstantTimeCompare(got, []byte(l.token)) == 1 {
			return conn, conn.SetDeadline(time.Time{})
		}
		_ = conn.Close()
	}
}
