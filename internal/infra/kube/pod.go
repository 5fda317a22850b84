package kube

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"sync"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/remotecommand"
	"k8s.io/klog/v2"
	"k8s.io/streaming/pkg/httpstream"
)

// Container names a container of a pod.
type Container struct{ Namespace, Pod, Name string }

func (c *Client) containerURL(in Container, subresource string, query url.Values) (*url.URL, error) {
	base, _, err := rest.DefaultServerUrlFor(c.Config)
	if err != nil {
		return nil, err
	}
	query.Set("container", in.Name)
	base.RawQuery = query.Encode()
	return url.Parse(base.JoinPath("api/v1/namespaces", in.Namespace, "pods", in.Pod, subresource).String())
}

// Exec runs a command as `kubectl exec` does. stdin may be nil. A failed command's
// error has an ExitStatus method. Cancelling ctx disconnects but leaves the command
// running. Writes to stdout and stderr do not overlap, and end before Exec returns.
func (c *Client) Exec(ctx context.Context, in Container, argv []string, stdin io.Reader, stdout, stderr io.Writer) error {
	u, err := c.containerURL(in, "exec", url.Values{
		"command": argv, "stdin": {strconv.FormatBool(stdin != nil)}, "stdout": {"true"}, "stderr": {"true"},
	})
	if err != nil {
		return err
	}
	websocket, err := remotecommand.NewWebSocketExecutor(c.Config, http.MethodGet, u.String())
	if err != nil {
		return err
	}
	spdy, err := remotecommand.NewSPDYExecutor(c.Config, http.MethodPost, u)
	if err != nil {
		return err
	}
	executor, err := remotecommand.NewFallbackExecutor(websocket, spdy, func(err error) bool {
		return httpstream.IsUpgradeFailure(err) || httpstream.IsHTTPSProxyError(err)
	})
	if err != nil {
		return err
	}
	var mu sync.Mutex
	out, errOut := &lockedWriter{&mu, stdout}, &lockedWriter{&mu, stderr}
	defer func() { // the executor's goroutines outlive a cancelled call
		mu.Lock()
		defer mu.Unlock()
		out.w, errOut.w = io.Discard, io.Discard
	}()
	ctx = klog.NewContext(ctx, klog.Logger{}) // it would log every disconnect to the terminal
	return executor.StreamWithContext(ctx, remotecommand.StreamOptions{Stdin: stdin, Stdout: out, Stderr: errOut})
}

type lockedWriter struct {
	mu *sync.Mutex
	w  io.Writer
}

func (l *lockedWriter) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.w.Write(p)
}

// Log copies the last lines of a container's log to w.
func (c *Client) Log(ctx context.Context, of Container, lines int, w io.Writer) error {
	u, err := c.containerURL(of, "log", url.Values{"tailLines": {strconv.Itoa(lines)}})
	if err != nil {
		return err
	}
	client, err := rest.HTTPClientFor(c.Config)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("read the log of pod %s: %s", of.Pod, resp.Status)
	}
	_, err = io.Copy(w, resp.Body)
	return err
}
