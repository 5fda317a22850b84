package setup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// ShellCmd is a shell script with args as $1, $2 and so on.
func ShellCmd(script string, args ...string) place.Cmd {
	return place.Cmd{Path: "/bin/sh", Args: append([]string{"-c", script, "sh"}, args...), Dir: "/"}
}

// Shell runs ShellCmd on h and returns its trimmed output.
func Shell(ctx context.Context, h place.Host, script string, args ...string) (string, error) {
	out, err := h.Run(ctx, ShellCmd(script, args...))
	return strings.TrimSpace(string(out)), err
}

// Powered reports whether h has power.
func Powered(h place.Host) bool {
	pc, ok := h.(place.PowerCycler)
	return !ok || pc.Powered()
}

// PowerOn powers h on if it is off.
func PowerOn(ctx context.Context, h place.Host) error {
	if Powered(h) {
		return nil
	}
	return h.(place.PowerCycler).On(ctx)
}

// Flusher makes everything on the hosts' disks durable at once, which saves
// thousands of single flushes while a setup is built. ok is false where a disk
// cannot do it.
func Flusher(hosts []place.Host) (flush func(context.Context) error, ok bool) {
	var disks []place.DiskController
	for _, h := range hosts {
		d, can := h.(place.DiskController)
		if !can {
			return func(context.Context) error { return nil }, false
		}
		disks = append(disks, d)
	}
	return func(ctx context.Context) error {
		var errs []error
		for _, d := range disks {
			errs = append(errs, d.SyncDisk(ctx))
		}
		return errors.Join(errs...)
	}, true
}

// API is an HTTP server that the lab calls from the server's own host.
type API struct {
	Host  place.Host
	Addr  string
	TLS   *tls.Config // nil for plain HTTP
	Token string      // a bearer token, or empty
}

// Get is Call without a body.
func (a API) Get(ctx context.Context, path string) error {
	return a.Call(ctx, http.MethodGet, path, "")
}

// Call sends a request and fails unless the status is 2xx.
func (a API) Call(ctx context.Context, method, path, body string) error {
	_, err := a.exchange(ctx, method, path, body)
	return err
}

// GetJSON is Get, and decodes the reply. It does so also if the status is an error.
func (a API) GetJSON(ctx context.Context, path string, into any) error {
	reply, err := a.exchange(ctx, http.MethodGet, path, "")
	decodeErr := json.Unmarshal(reply, into)
	return cmp.Or(err, decodeErr)
}

func (a API) exchange(ctx context.Context, method, path, body string) ([]byte, error) {
	client := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true, TLSClientConfig: a.TLS,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return a.Host.Dial(ctx, "tcp", a.Addr) },
	}}
	scheme := "http://"
	if a.TLS != nil {
		scheme = "https://"
	}
	req, err := http.NewRequestWithContext(ctx, method, scheme+a.Addr+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	if a.Token != "" {
		req.Header.Set("Authorization", "Bearer "+a.Token)
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	reply, err := io.ReadAll(io.LimitReader(resp.Body, 64<<10))
	if err == nil && resp.StatusCode >= 300 {
		err = fmt.Errorf("%s %s: %s: %s", method, req.URL, resp.Status, bytes.TrimSpace(reply))
	}
	return reply, err
}
