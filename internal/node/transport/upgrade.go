package transport

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

const upgradeProtocol = "holdfast-tunnel"

// Upgrade turns a request to a peer at address into a connection of its own.
func (c *Client) Upgrade(ctx context.Context, to cluster.NodeID, address, path string) (io.ReadWriteCloser, error) {
	return Upgrade(ctx, c.streamClient(to, address), to, "https://"+string(to)+path)
}

// Upgrade does the same with any client. The error is errors.ErrUnsupported if the path is unknown there.
func Upgrade(ctx context.Context, cl *http.Client, to cluster.NodeID, url string) (io.ReadWriteCloser, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, nil)
	if err != nil {
		return nil, err
	}
	req.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {upgradeProtocol}}
	resp, err := cl.Do(req)
	if err != nil {
		return nil, err
	}
	if conn, ok := resp.Body.(io.ReadWriteCloser); ok && resp.StatusCode == http.StatusSwitchingProtocols {
		return conn, nil
	}
	text, _ := io.ReadAll(io.LimitReader(resp.Body, MaxBody))
	_ = resp.Body.Close()
	return nil, refusal(to, resp, text)
}

// AcceptUpgrade answers such a request. Its client has sent nothing else yet.
func AcceptUpgrade(w http.ResponseWriter, r *http.Request) (net.Conn, error) {
	ServeStream(r)
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return nil, fmt.Errorf("take over the connection: %w", err)
	}
	_, err = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: "+upgradeProtocol+"\r\n\r\n")
	if err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

// Splice copies in both directions, until one ends or ctx does. It closes both connections.
func Splice(ctx context.Context, a, b io.ReadWriteCloser) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, pair := range [][2]io.ReadWriter{{a, b}, {b, a}} {
		go func() {
			_, _ = io.Copy(pair[0], pair[1]) // the ends see the failure
			cancel()
		}()
	}
	<-ctx.Done()
	_ = a.Close()
	_ = b.Close()
}
