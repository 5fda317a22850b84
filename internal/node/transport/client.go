package transport

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// MaxBody bounds a request or a response.
const MaxBody = 4 << 20

// Client makes requests of the other agents.
type Client struct {
	self     cluster.NodeID
	conf     *tls.Config
	IsMember func(*x509.Certificate) bool // nil admits all
	Dial     DialFunc

	mu      sync.Mutex
	names   []cluster.NodeID // whom to ask first
	clients map[cluster.NodeID]*http.Client
}

func NewClient(self cluster.NodeID, order []cluster.NodeID, addresses map[cluster.NodeID]string, conf *tls.Config) *Client {
	c := &Client{self: self, conf: conf, Dial: Dial}
	c.SetPeers(order, addresses)
	return c
}

func (c *Client) SetPeers(order []cluster.NodeID, addresses map[cluster.NodeID]string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, cl := range c.clients {
		cl.CloseIdleConnections()
	}
	c.names, c.clients = nil, map[cluster.NodeID]*http.Client{}
	for _, id := range order {
		if id != c.self {
			c.names, c.clients[id] = append(c.names, id), c.client(id, addresses[id], c.admits)
		}
	}
}

func (c *Client) admits(cert *x509.Certificate) bool { return c.IsMember == nil || c.IsMember(cert) }

// Peers returns the other members.
func (c *Client) Peers() []cluster.NodeID {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.names
}

func (c *Client) client(id cluster.NodeID, address string, accept func(*x509.Certificate) bool) *http.Client {
	return &http.Client{Transport: &http.Transport{
		DialTLSContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			conn, err := dialTLS(ctx, c.Dial, address, Requests, c.conf)
			if err != nil {
				return nil, err
			}
			switch s := conn.ConnectionState(); {
			case NodeOf(s) != string(id):
				err = fmt.Errorf("found node %s at the address of %s", NodeOf(s), id)
			case !accept(s.PeerCertificates[0]):
				err = fmt.Errorf("the agent at the address of %s has the certificate of a non-member", id)
			default:
				return conn, nil
			}
			_ = conn.Close()
			return nil, err
		},
		MaxIdleConnsPerHost: 2, IdleConnTimeout: time.Minute,
	}}
}

// PostOnce is Post for a host that need not be a peer.
func (c *Client) PostOnce(ctx context.Context, h cluster.Host, within time.Duration, path string, in, out any) error {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	cl := c.client(h.Name, h.Address, func(cert *x509.Certificate) bool { return IdentityOf(cert) == h.Identity })
	defer cl.CloseIdleConnections()
	return postWith(ctx, cl, h.Name, path, in, out)
}

// Post sends in and decodes the answer into out.
func (c *Client) Post(ctx context.Context, to cluster.NodeID, path string, in, out any) error {
	c.mu.Lock()
	cl := c.clients[to]
	c.mu.Unlock()
	if cl == nil {
		return fmt.Errorf("%s is not a peer of this node", to)
	}
	return postWith(ctx, cl, to, path, in, out)
}

func postWith(ctx context.Context, cl *http.Client, to cluster.NodeID, path string, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+string(to)+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := cl.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close() //nolint:errcheck // read to its end, or given up
	b, err := io.ReadAll(io.LimitReader(resp.Body, MaxBody))
	if err != nil {
		return err
	}
	if resp.StatusCode != http.StatusOK {
		return refusal(to, resp, b)
	}
	return json.Unmarshal(b, out)
}

// statusError is a response other than 200. It is errors.ErrUnsupported if the path is unknown there.
type statusError struct {
	text string
	code int
}

func refusal(to cluster.NodeID, resp *http.Response, body []byte) error {
	return statusError{fmt.Sprintf("%s returned %s: %s", to, resp.Status, bytes.TrimSpace(body)), resp.StatusCode}
}

func (e statusError) Error() string { return e.text }

func (e statusError) Is(target error) bool {
	return target == errors.ErrUnsupported && e.code == http.StatusNotFound
}

// StreamPatience replaces deadPeer for a stream, whose reader may wait for its disk.
const StreamPatience = 2 * time.Minute

type connKey struct{}

// WithConn is an http.Server's ConnContext, which ServeStream needs.
func WithConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

// ServeStream prepares the connection of a request that Stream sent. After a call back, this side
// has dialed it.
func ServeStream(r *http.Request) {
	if c, ok := r.Context().Value(connKey{}).(*tls.Conn); ok {
		setPatience(c.NetConn(), StreamPatience)
	}
}

// Stream sends a request of any length to a peer at address, on a connection of its own. The caller
// closes the response.
func (c *Client) Stream(ctx context.Context, to cluster.NodeID, address, path string, body io.Reader) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+string(to)+path, body)
	if err != nil {
		return nil, err
	}
	resp, err := c.streamClient(to, address).Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(resp.Body, MaxBody))
		_ = resp.Body.Close()
		return nil, refusal(to, resp, text)
	}
	return resp.Body, nil
}

func (c *Client) streamClient(to cluster.NodeID, address string) *http.Client {
	cl := c.client(to, address, c.admits)
	t := cl.Transport.(*http.Transport)
	dial := t.DialTLSContext
	t.DisableKeepAlives = true
	t.DialTLSContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err == nil {
			setPatience(conn.(*tls.Conn).NetConn(), StreamPatience)
		}
		return conn, err
	}
	return cl
}

// PostByName is Post to whoever has a certificate of the cluster's CA with this name.
func (c *Client) PostByName(ctx context.Context, name cluster.NodeID, address, path string, in, out any) error {
	cl := c.client(name, address, func(*x509.Certificate) bool { return true })
	defer cl.CloseIdleConnections()
	return postWith(ctx, cl, name, path, in, out)
}

// IdentityOf returns the member that an agent certificate names.
func IdentityOf(cert *x509.Certificate) cluster.Identity {
	return cluster.Identity{Name: cluster.NodeID(cert.Subject.CommonName), ID: cert.Subject.SerialNumber}
}
