package driver

import (
	"context"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// TestServeReplacesAStaleSocket also checks that a refused configuration leaves the application running.
func TestServeReplacesAStaleSocket(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	if err := os.WriteFile(socket, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() { served <- Serve(ctx, socket) }()
	for range 2 {
		var conn net.Conn
		err := wait.Retry(ctx, 10*time.Second, 10*time.Millisecond, func() (err error) {
			conn, err = new(net.Dialer).DialContext(ctx, "unix", socket)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		_, _ = io.WriteString(conn, "{}\n")
		answer, _ := io.ReadAll(conn)
		_ = conn.Close()
		if !strings.Contains(string(answer), `"collector" is missing`) {
			t.Errorf("got the answer %q", answer)
		}
	}
	cancel()
	if err := <-served; err != nil {
		t.Error(err)
	}
}
