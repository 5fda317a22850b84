package rqlite

import (
	"context"
	"fmt"
	"net"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	api "github.com/holdfast-db/holdfast/internal/lab/driver/rqlite"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/s3"
)

const (
	httpPort = "4001"
	raftPort = "4002"
	user     = "lab"
	peerName = "rqlite" // in the certificate that all nodes share
)

// node is rqlited on one host.
type node struct {
	api.Node
	host    place.Host
	program string
	unit    *setup.Unit // nil while stopped
}

func (c *cluster) newNode(h place.Host) *node {
	n := &node{Node: api.NewNode(net.JoinHostPort(h.Addr(), httpPort), user, c.password, h.Dial), host: h}
	n.Transport.DisableKeepAlives = true // connections do not survive a power cut
	return n
}

func (n *node) file(name string) string { return path.Join(n.host.RunDir(), "rqlite-"+name) }

func (n *node) raftAddr() string { return net.JoinHostPort(n.host.Addr(), raftPort) }

// configure creates a password for the API and a certificate for Raft, which the password does not protect.
func (c *cluster) configure() error {
	from, to := time.Now().Add(-time.Hour), time.Now().AddDate(0, 1, 0)
	ca, err := pki.NewCA("holdfast lab", from, to)
	if err != nil {
		return err
	}
	pair, err := ca.Issue(pki.Request{CommonName: peerName, Hosts: []string{peerName}, Server: true, Client: true, NotBefore: from, NotAfter: to})
	if err != nil {
		return err
	}
	c.files = map[string][]byte{
		"ca.crt": ca.CertPEM, "node.crt": pair.CertPEM, "node.key": pair.KeyPEM,
		"users.json": fmt.Appendf(nil, `[{"username": %q, "password": %q, "perms": ["all"]}]`, user, c.password),
	}
	if c.bucket != nil {
		c.files["backup.json"] = storageConfig(c.bucket, "interval", backupInterval)
		c.files["restore.json"] = storageConfig(c.bucket, "timeout", c.env.Timeout(deadline))
	}
	return nil
}

// install powers the host on and gives it the program and the configuration.
func (c *cluster) install(ctx context.Context, n *node) (err error) {
	if n.unit != nil {
		n.unit.Release()
		n.unit = nil
	}
	if err := setup.PowerOn(ctx, n.host); err != nil {
		return err
	}
	if n.program, err = program.On(ctx, n.host); err != nil {
		return err
	}
	for name, data := range c.files {
		if err := n.host.Put(ctx, n.file(name), data, 0o600); err != nil {
			return err
		}
	}
	if c.bucket == nil {
		return nil
	}
	return c.bucket.Authorize(ctx, n.host)
}

// voterArgs are the same at every start: a node that has data ignores the bootstrap flags.
func (c *cluster) voterArgs(n *node) []string {
	var peers []string
	for _, peer := range c.nodes {
		peers = append(peers, peer.raftAddr())
	}
	args := []string{"-bootstrap-expect", strconv.Itoa(len(peers)), "-join", strings.Join(peers, ","), "-join-as", user}
	if c.bucket != nil {
		args = append(args, "-auto-backup", n.file("backup.json"))
	}
	return args
}

func (c *cluster) launch(ctx context.Context, n *node, args ...string) (err error) {
	log := c.env.Log(n.host.Name())
	cmd := place.Cmd{Path: n.program, Stdout: log, Stderr: log, Env: []string{s3.NoMetadataService}, Args: slices.Concat([]string{
		"-node-id", n.host.Name(), "-http-addr", n.Addr, "-raft-addr", n.raftAddr(), "-auth", n.file("users.json"),
		"-node-ca-cert", n.file("ca.crt"), "-node-cert", n.file("node.crt"), "-node-key", n.file("node.key"),
		"-node-verify-client", "-node-verify-server-name", peerName,
	}, args, []string{path.Join(n.host.DataDir(), "rqlite")})}
	if c.bucket != nil {
		cmd.Env = append(cmd.Env, "SSL_CERT_FILE="+s3.CAFile(n.host))
	}
	n.unit, err = setup.StartUnit(ctx, n.host, setup.Service{Name: program.Name, Cmd: cmd}, c.env.Trace)
	return err
}
