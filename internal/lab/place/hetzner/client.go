package hetzner

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/hetznercloud/hcloud-go/v2/hcloud"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	requestTimeout = time.Minute
	actionTimeout  = 10 * time.Minute
	maxAttempts    = 24 // about five minutes of backoff
)

// Client calls the API of one Hetzner Cloud project. It is safe for concurrent use.
type Client struct {
	api      *hcloud.Client
	endpoint string
	project  string // a hash that identifies the endpoint and token
	attempts int
	// interval is the unit of polling and backoff. The rate limit refills at one request a second.
	interval time.Duration
}

// NewClient reads HCLOUD_TOKEN and HCLOUD_ENDPOINT. It sends no request.
func NewClient(getenv func(string) string) (*Client, error) {
	token := strings.TrimSpace(getenv("HCLOUD_TOKEN"))
	if token == "" {
		return nil, errors.New("HCLOUD_TOKEN is not set: create a Read & Write API token for a project in the Hetzner Console and export it")
	}
	c := &Client{endpoint: strings.TrimRight(cmp.Or(getenv("HCLOUD_ENDPOINT"), hcloud.Endpoint), "/"), attempts: maxAttempts, interval: time.Second}
	if !protectsToken(c.endpoint) {
		return nil, errors.New("HCLOUD_ENDPOINT must be an https URL, or an http URL on loopback; unset it to use Hetzner Cloud")
	}
	c.project = fmt.Sprintf("%x", sha256.Sum256([]byte(c.endpoint+"\n"+token)))
	c.api = hcloud.NewClient(
		hcloud.WithToken(token), hcloud.WithEndpoint(c.endpoint), hcloud.WithApplication("holdfast", ""),
		hcloud.WithHTTPClient(&http.Client{Timeout: requestTimeout}),
		// The library would repeat a POST without checking whether it took effect.
		hcloud.WithRetryOpts(hcloud.RetryOpts{MaxRetries: 0}),
		hcloud.WithPollOpts(hcloud.PollOpts{BackoffFunc: func(n int) time.Duration { return c.interval * time.Duration(min(n+1, 4)) / 4 }}),
	)
	return c, nil
}

func protectsToken(endpoint string) bool {
	u, err := url.Parse(endpoint)
	if err != nil || u.Host == "" {
		return false
	}
	return u.Scheme == "https" || u.Scheme == "http" && (u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback())
}

// errPending makes retry wait for a resource to change its state.
var errPending = errors.New("the resource has not reached the expected state")

func isTransient(err error) bool {
	var network net.Error
	if api, ok := errors.AsType[hcloud.Error](err); ok && api.Response() != nil && api.Response().StatusCode >= http.StatusInternalServerError {
		return true
	}
	return errors.Is(err, errPending) || errors.As(err, &network) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, hcloud.ErrStatusCode) ||
		hcloud.IsError(err, hcloud.ErrorCodeRateLimitExceeded, hcloud.ErrorCodeConflict, hcloud.ErrorCodeLocked, hcloud.ErrorCodeResourceInUse)
}

// retry calls try until it succeeds, fails for good or has used its attempts.
func (c *Client) retry(ctx context.Context, try func() error) error {
	for n := 0; ctx.Err() == nil; n++ {
		if err := try(); !isTransient(err) || n+1 == c.attempts {
			return withHint(err)
		}
		wait.Sleep(ctx, c.interval<<min(n, 4))
	}
	return context.Cause(ctx)
}

const tryElsewhere = "choose another --location or --server-type, or try again later"

var hints = map[hcloud.ErrorCode]string{
	hcloud.ErrorCodeUnauthorized:          "check HCLOUD_TOKEN",
	hcloud.ErrorCodeForbidden:             "HCLOUD_TOKEN needs Read & Write permission",
	"token_readonly":                      "HCLOUD_TOKEN needs Read & Write permission",
	hcloud.ErrorCodeResourceLimitExceeded: "request a higher limit in the Hetzner Console, or run setups with fewer hosts",
	hcloud.ErrorCodeRateLimitExceeded:     "another program is using up the project's API requests; use a separate project",
	hcloud.ErrorCodeProtected:             "remove the protection in the Hetzner Console",
	hcloud.ErrorCodeResourceUnavailable:   tryElsewhere,
	hcloud.ErrorCodePlacementError:        tryElsewhere,
	hcloud.ErrorCodeNoSpaceLeftInLocation: tryElsewhere,
}

func withHint(err error) error {
	if api, ok := errors.AsType[hcloud.Error](err); ok && hints[api.Code] != "" {
		return fmt.Errorf("%w; %s", err, hints[api.Code])
	}
	return err
}

// await returns when all actions have succeeded or one has failed. It skips nil actions.
func (c *Client) await(ctx context.Context, actions ...*hcloud.Action) error {
	ctx, cancel := context.WithTimeout(ctx, actionTimeout)
	defer cancel()
	return c.retry(ctx, func() error { return c.api.Action.WaitFor(ctx, slices.Clone(actions)...) })
}

// act starts an action and awaits it. A request that fails may have taken effect
// or been unnecessary, so done then has the last word.
func (c *Client) act(ctx context.Context, start func() (*hcloud.Action, *hcloud.Response, error), done func() bool) error {
	var action *hcloud.Action
	err := c.retry(ctx, func() (err error) {
		if action, _, err = start(); err == nil || done() {
			return nil //nolint:nilerr // the state is already the requested one
		}
		return err
	})
	if err != nil {
		return err
	}
	return c.await(ctx, action)
}

// impatient returns a client that gives up within seconds, for requests that precede any change.
func (c *Client) impatient() *Client {
	brief := *c
	brief.attempts = 4
	return &brief
}
