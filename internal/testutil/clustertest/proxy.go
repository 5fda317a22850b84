package clustertest

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// Proxy is a `holdfast proxy` process. It is stopped when the test ends.
type Proxy struct {
	Listen, HTTP string // host:port
	Process      *os.Process

	c    *Cluster
	args []string
	dir  string
	done chan struct{}
	code int
}

// Address returns a free address on the loopback interface.
func (c *Cluster) Address() string {
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(testenv.Port(c.t)))
}

// IssueProxy returns the path of a new proxy.yaml.
func (c *Cluster) IssueProxy(name string, flags ...string) string {
	c.t.Helper()
	file := filepath.Join(c.t.TempDir(), "proxy.yaml")
	c.Primary().MustRun(append([]string{"proxy", "issue", name, "--out", file}, flags...)...)
	return file
}

// NewProxy starts a proxy with a proxy.yaml or a node.yaml, and does not wait for it.
func (c *Cluster) NewProxy(file string, flags ...string) *Proxy {
	c.t.Helper()
	p := &Proxy{c: c, Listen: c.Address(), HTTP: c.Address(), dir: c.t.TempDir()}
	p.args = append([]string{"proxy", "--config", file, "--state", p.dir, "--listen", p.Listen, "--http-listen", p.HTTP}, flags...)
	p.Start()
	c.t.Cleanup(func() {
		_ = p.Process.Signal(syscall.SIGCONT)
		p.Stop()
		if c.t.Failed() {
			c.t.Logf("log of the proxy at %s:\n%s", p.Listen, lastLines(filepath.Join(p.dir, "log"), 40))
		}
	})
	return p
}

// StartProxy is NewProxy, and waits until the proxy is healthy.
func (c *Cluster) StartProxy(file string, flags ...string) *Proxy {
	c.t.Helper()
	p := c.NewProxy(file, flags...)
	p.AwaitHealthy()
	return p
}

// Start starts the proxy again after it has exited.
func (p *Proxy) Start() {
	p.c.t.Helper()
	log, err := os.OpenFile(filepath.Join(p.dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	p.c.must(err)
	defer log.Close()
	cmd := exec.CommandContext(context.Background(), p.c.Binary, p.args...)
	cmd.Stdout, cmd.Stderr = log, log
	p.c.must(cmd.Start())
	done := make(chan struct{})
	p.Process, p.done = cmd.Process, done
	go func() {
		_ = cmd.Wait()
		p.code = cmd.ProcessState.ExitCode()
		close(done)
	}()
}

// Stop sends SIGTERM and returns the exit code.
func (p *Proxy) Stop() int {
	_ = p.Process.Signal(syscall.SIGTERM)
	return p.Wait()
}

// Wait returns the exit code.
func (p *Proxy) Wait() int {
	select {
	case <-p.done:
	case <-time.After(Timeout):
		p.c.t.Errorf("the proxy at %s did not exit", p.Listen)
		_ = p.Process.Kill()
		<-p.done
	}
	return p.code
}

// Log returns what the proxy has logged.
func (p *Proxy) Log() string { return lastLines(filepath.Join(p.dir, "log"), 1000) }

// Get returns the body of an HTTP route, and an error unless the status is 200.
func (p *Proxy) Get(path string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+p.HTTP+path, nil)
	if err != nil {
		return "", err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close() //nolint:errcheck // only read
	b, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", resp.Status, b)
	}
	return string(b), err
}

// AwaitHealthy waits until new connections reach the primary.
func (p *Proxy) AwaitHealthy() {
	p.c.t.Helper()
	p.c.Eventually("a healthy proxy", func() error { _, err := p.Get("/health"); return err })
}
