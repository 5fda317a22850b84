package sqlite

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/driver"
	"github.com/holdfast-db/holdfast/internal/lab/history"
)

// SyncURL is the option with the URL of POST /sync of `holdfast sqlite`. The password is its bearer token.
const SyncURL = "sync_url"

// syncDialer opens clients that acknowledge a commit only after a sync.
type syncDialer struct {
	dialer
	url, token string
}

func newSyncDialer(d dialer, cfg *driver.Config) (driver.Dialer, error) {
	u, err := url.Parse(cfg.Options[SyncURL])
	if err != nil || u.Scheme != "http" || u.Host == "" {
		return nil, fmt.Errorf("option %s is invalid: use http://HOST:PORT/sync", SyncURL)
	}
	return syncDialer{d, u.String(), cfg.Password}, nil
}

func (d syncDialer) Dial(ctx context.Context, target string) (driver.Client, error) {
	c, err := d.dialer.Dial(ctx, target)
	if err != nil {
		return nil, err
	}
	return &syncClient{Client: c, url: d.url, token: d.token}, nil
}

type syncClient struct {
	driver.Client
	url, token string
	transport  http.Transport
}

// Probe syncs first, so that the writer never opens a standby's file.
func (c *syncClient) Probe(ctx context.Context) error {
	if _, err := c.sync(ctx); err != nil {
		return err
	}
	return c.Client.Probe(ctx)
}

// Write reports a failed sync as unknown, because the commit may still reach the bucket.
// It goes on writing until the host denies being the primary, so a replaced primary is asked to confirm commits.
func (c *syncClient) Write(row *driver.Row, timeout time.Duration) driver.Result {
	r := c.Client.Write(row, timeout)
	if r.Outcome != history.Acked {
		return r
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	status, err := c.sync(ctx)
	if err == nil {
		return r
	}
	timedOut := ctx.Err() != nil || status == http.StatusServiceUnavailable
	return driver.Result{Outcome: history.Unknown, Code: driver.ErrorCode(err), Usable: timedOut}
}

// sync fails unless the status is 200. The status is 0 without a response.
func (c *syncClient) sync(ctx context.Context) (status int, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.url, nil)
	if err != nil {
		return 0, err
	}
	req.Header.Set("Authorization", "Bearer "+c.token)
	resp, err := c.transport.RoundTrip(req)
	if err != nil {
		return 0, err
	}
	defer func() { _ = resp.Body.Close() }()
	_, _ = io.Copy(io.Discard, resp.Body) // keeps the connection
	if resp.StatusCode != http.StatusOK {
		return resp.StatusCode, &driver.Error{Code: "sync-" + strconv.Itoa(resp.StatusCode), Message: "POST /sync: " + resp.Status}
	}
	return resp.StatusCode, nil
}

func (c *syncClient) Close() {
	c.transport.CloseIdleConnections()
	c.Client.Close()
}
