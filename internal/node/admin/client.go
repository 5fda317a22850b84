// Package admin is the client of an agent's admin socket.
package admin

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

const (
	// DefaultReadTimeout bounds GET requests. It exceeds the agent's wait for an overloaded peer.
	DefaultReadTimeout = 10 * time.Second
	// commandTimeout bounds other requests, which may wait for a checkpoint and for Raft.
	commandTimeout = time.Minute
)

// Client talks to one agent on this host.
type Client struct {
	Socket         string        // see api.AdminSocket
	ReadTimeout    time.Duration // zero means DefaultReadTimeout
	CommandTimeout time.Duration // for other requests; zero means a minute
	Warnings       io.Writer     // gets the warnings of commands; may be nil
}

// InvalidError means that the agent rejected its input, such as a reloaded configuration.
type InvalidError struct{ Reason string }

func (e *InvalidError) Error() string { return e.Reason }

// RefusedError means that a command was certainly not carried out.
type RefusedError struct{ Reason string }

func (e *RefusedError) Error() string { return e.Reason }

// Status returns the cluster as this agent sees it.
func (c Client) Status(ctx context.Context) (api.Status, error) {
	var s api.Status
	err := c.Call(ctx, http.MethodGet, "/status", nil, &s)
	return s, err
}

// Command sends an admin command. After any error but a RefusedError the outcome is unknown.
func (c Client) Command(ctx context.Context, cmd cluster.Command) (api.Reply, error) {
	var r api.Reply
	err := c.Call(ctx, http.MethodPost, "/command", cmd, &r)
	for _, text := range r.Warnings {
		if r.OK && c.Warnings != nil {
			fmt.Fprintf(c.Warnings, "Warning: %s.\n", text)
		}
	}
	switch {
	case err != nil:
		return r, err
	case r.Unknown:
		return r, errors.New(r.Text)
	case !r.OK:
		return r, &RefusedError{r.Text}
	}
	return r, nil
}

var errTooOld = &RefusedError{"the running agent is too old for this command: restart it with the current version of holdfast"}

func (c Client) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "unix", c.Socket)
}

// Call sends in, unless it is nil, as JSON and decodes the response into out.
func (c Client) Call(ctx context.Context, method, path string, in, out any) error {
	var body io.Reader
	if in != nil {
		b, err := json.Marshal(in)
		if err != nil {
			return err
		}
		body = bytes.NewReader(b)
	}
	cl := http.Client{Transport: &http.Transport{DialContext: c.dial}}
	defer cl.CloseIdleConnections()
	timeout := cmp.Or(c.CommandTimeout, commandTimeout)
	if method == http.MethodGet {
		timeout = cmp.Or(c.ReadTimeout, DefaultReadTimeout)
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(limited, method, "http://agent"+path, body)
	if err != nil {
		return err
	}
	resp, err := cl.Do(req)
	if err != nil {
		if limited.Err() != nil && ctx.Err() == nil {
			return fmt.Errorf("the agent at %s has not answered within %v: check whether it or its host is hung", c.Socket, timeout)
		}
		if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
			return fmt.Errorf("no agent answers at %s (%w): is `holdfast node` running, and are you root or its user?", c.Socket, op.Err)
		}
		return err
	}
	defer resp.Body.Close() //nolint:errcheck // read to its end
	switch b, err := io.ReadAll(resp.Body); {
	case err != nil:
		return err
	case resp.StatusCode == http.StatusUnprocessableEntity:
		return &InvalidError{strings.TrimSpace(string(b))}
	case resp.StatusCode == http.StatusNotFound:
		return errTooOld
	case resp.StatusCode != http.StatusOK:
		return errors.New(strings.TrimSpace(string(b)))
	default:
		return json.Unmarshal(b, out)
	}
}

// AgentRuns reports whether an agent accepts connections in this runtime directory.
func AgentRuns(ctx context.Context, runDir string) bool {
	d := net.Dialer{Timeout: time.Second}
	conn, err := d.DialContext(ctx, "unix", api.AdminSocket(runDir))
	if err == nil {
		_ = conn.Close()
	}
	return err == nil
}
