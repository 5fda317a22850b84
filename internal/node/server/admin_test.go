package server

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

func TestStarvedCommand(t *testing.T) {
	p := &process.Process{Ctx: t.Context(), Config: &config.Node{Run: t.TempDir()}}
	stop, err := ListenAdmin(p, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	c, err := new(net.Dialer).DialContext(t.Context(), "unix", api.AdminSocket(p.Config.Run))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	time.Sleep(transport.FirstByteTimeout + time.Second/2) // longer than a stranger on the network may take
	if _, err := io.WriteString(c, "GET / HTTP/1.0\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	if line, err := bufio.NewReader(c).ReadString('\n'); !strings.Contains(line, "200") {
		t.Errorf("got %q, %v", line, err)
	}
}
