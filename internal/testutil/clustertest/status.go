package clustertest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

// Get requests a path from the node's HTTP endpoint.
func (n *Node) Get(path string) (code int, body string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+net.JoinHostPort(n.Host, strconv.Itoa(n.c.HTTPPort))+path, nil)
	if err != nil {
		return 0, "", err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, "", err
	}
	b, err := io.ReadAll(resp.Body)
	return resp.StatusCode, string(b), errors.Join(err, resp.Body.Close())
}

// Status returns the cluster's status as this node sees it.
func (n *Node) Status() (s api.Status, err error) {
	_, body, err := n.Get("/status")
	if err == nil {
		err = json.Unmarshal([]byte(body), &s)
	}
	return s, err
}

// Await waits until the first running node that knows the cluster state reports a
// status that satisfies ok.
func (c *Cluster) Await(what string, ok func(api.Status) bool) (s api.Status) {
	c.t.Helper()
	c.Eventually(what, func() error {
		err := errors.New("no agent runs")
		for _, n := range c.Nodes {
			if !n.Running() {
				continue
			}
			if s, err = n.Status(); err == nil && s.Known {
				break
			}
		}
		if err != nil || s.Known && ok(s) {
			return err
		}
		b, _ := json.Marshal(s)
		return fmt.Errorf("status is %s", b)
	})
	return s
}

// AwaitHealthy waits until the primary accepts writes, every member answers and votes,
// and every standby streams, synchronously unless its zone keeps it from that.
func (c *Cluster) AwaitHealthy() api.Status {
	c.t.Helper()
	return c.Await("a healthy cluster", func(s api.Status) bool {
		for _, m := range s.Members {
			if !m.Answers || !m.Voter || m.Role == "standby" && (!m.InS && !m.SameZone || m.Follows != s.Primary || m.Timeline != s.Timeline) {
				return false
			}
		}
		return s.Open
	})
}

// Primary waits until a running node accepts writes and returns it.
func (c *Cluster) Primary() *Node {
	c.t.Helper()
	return c.Node(c.Await("a primary", func(s api.Status) bool { return s.Open && c.Node(s.Primary).Running() }).Primary)
}

// Standbys returns the members that are neither primary, read replica nor witness.
func (c *Cluster) Standbys() (standbys []*Node) {
	c.t.Helper()
	for _, m := range c.Await("a primary", func(s api.Status) bool { return s.Open }).Members {
		if m.Role == "standby" {
			standbys = append(standbys, c.Node(m.Node))
		}
	}
	return standbys
}
