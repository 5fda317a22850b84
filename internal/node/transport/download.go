package transport

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// Download opens a response of any length, which fails if the peer sends nothing for stall. The
// error wraps os.ErrNotExist if the peer has nothing at path.
func (c *Client) Download(ctx context.Context, from cluster.NodeID, path string, stall time.Duration) (io.ReadCloser, error) {
	c.mu.Lock()
	cl := c.clients[from]
	c.mu.Unlock()
	if cl == nil {
		return nil, fmt.Errorf("%s is not a peer of this node", from)
	}
	ctx, cancel := context.WithCancel(ctx)
	d := &download{cancel: cancel, stall: stall, timer: time.AfterFunc(stall, cancel)}
	defer d.timer.Stop()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+string(from)+path, nil)
	if err != nil {
		cancel()
		return nil, err
	}
	resp, err := cl.Do(req) //nolint:bodyclose // the caller closes it
	if err != nil {
		cancel()
		return nil, err
	}
	switch d.body = resp.Body; resp.StatusCode {
	case http.StatusOK:
		return d, nil
	case http.StatusNotFound:
		err = os.ErrNotExist
	default:
		err = fmt.Errorf("%s returned %s", from, resp.Status)
	}
	_ = d.Close()
	return nil, err
}

type download struct {
	body   io.ReadCloser
	cancel context.CancelFunc
	stall  time.Duration
	timer  *time.Timer // runs during a read
}

func (d *download) Read(p []byte) (int, error) {
	d.timer.Reset(d.stall)
	defer d.timer.Stop()
	return d.body.Read(p)
}

func (d *download) Close() error {
	defer d.cancel()
	return d.body.Close()
}
