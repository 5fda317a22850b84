// Package link connects a standby to its primary with TLS 1.3.
//
// Each process has a key of its own, and publishes that key's hash in the bucket. So only a host that may write to the
// bucket can take either part, and the bucket holds no secret. A connection begins as an HTTP upgrade, so that it can share a port.
package link

import (
	"bufio"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Route is the path at which a host accepts links.
const Route = "/v1/link"

const (
	protocol       = "holdfast-link/1"
	handshakeLimit = 10 * time.Second
	// headStart is the time by which each of a primary's addresses is tried before the next one.
	headStart = 20 * time.Millisecond
)

// ErrBusy means that a host has accepted the connection, and has not answered on it in time.
var ErrBusy = errors.New("it accepts connections but does not answer")

// Dialer connects to a primary, and fails unless that has the published key.
type Dialer func(ctx context.Context, primary *replica.Link) (net.Conn, error)

// Identity is the key of this process.
type Identity struct {
	Key         string // for the bucket
	certificate tls.Certificate
}

// NewIdentity generates a key.
func NewIdentity() (*Identity, error) {
	pair, err := pki.SelfSigned(pki.Request{CommonName: "holdfast", Server: true, Client: true}) // only its key counts
	if err != nil {
		return nil, err
	}
	certificate, err := tls.X509KeyPair(pair.CertPEM, pair.KeyPEM)
	if err != nil {
		return nil, err
	}
	return &Identity{hashOf(certificate.Leaf.RawSubjectPublicKeyInfo), certificate}, nil
}

func hashOf(publicKey []byte) string {
	sum := sha256.Sum256(publicKey)
	return hex.EncodeToString(sum[:])
}

func peerKey(conn *tls.Conn) string {
	return hashOf(conn.ConnectionState().PeerCertificates[0].RawSubjectPublicKeyInfo)
}

// config requires the other side to prove that it has a key. The caller compares that with the bucket's.
func (i *Identity) config() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{i.certificate},
		ClientAuth: tls.RequireAnyClientCert, InsecureSkipVerify: true, SessionTicketsDisabled: true, DynamicRecordSizingDisabled: true,
	}
}

// Handler serves Route. accept gets each connection with the other side's key, which it must check.
func (i *Identity) Handler(accept func(conn net.Conn, key string)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Upgrade") != protocol {
			http.Error(w, "this route is for holdfast's standbys", http.StatusUpgradeRequired)
			return
		}
		raw, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer func() { _ = raw.Close() }()
		_ = raw.SetDeadline(time.Now().Add(handshakeLimit))
		fmt.Fprintf(raw, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", protocol)
		conn := tls.Server(raw, i.config())
		if conn.HandshakeContext(context.WithoutCancel(r.Context())) == nil {
			_ = raw.SetDeadline(time.Time{})
			accept(abrupt{conn, raw}, peerKey(conn))
		}
	}
}

// abrupt is a TLS connection whose Close never waits for a dead host.
type abrupt struct {
	*tls.Conn
	raw io.Closer
}

func (a abrupt) Close() error { return a.raw.Close() }

// Dial is a Dialer that returns the first address to answer. ctx must have a deadline.
func (i *Identity) Dial(ctx context.Context, primary *replica.Link) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		conn net.Conn
		err  error
	}
	results, won := make(chan result, len(primary.Addresses)), new(atomic.Bool)
	for n, address := range primary.Addresses {
		go func() {
			wait.Sleep(ctx, time.Duration(min(n, 4))*headStart)
			conn, err := i.dial(ctx, address, primary.Key)
			if err == nil && won.Swap(true) {
				_ = conn.Close()
				return
			}
			results <- result{conn, err}
		}()
	}
	failure := errors.New("the primary has published no address")
	for n := range primary.Addresses {
		r := <-results
		if r.err == nil {
			return r.conn, nil
		}
		if n == 0 || errors.Is(r.err, ErrBusy) {
			failure = r.err
		}
	}
	return nil, failure
}

func (i *Identity) dial(ctx context.Context, address, key string) (net.Conn, error) {
	raw, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = raw.Close() })
	conn, err := i.upgrade(ctx, raw, address)
	switch {
	case !stop():
		err = ErrBusy
	case err == nil && peerKey(conn) != key:
		err = errors.New("another process than the primary answers there")
	case err == nil:
		return abrupt{conn, raw}, nil
	}
	_ = raw.Close()
	return nil, fmt.Errorf("%s: %w", address, err)
}

func (i *Identity) upgrade(ctx context.Context, raw net.Conn, address string) (*tls.Conn, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+Route, nil)
	if err != nil {
		return nil, err
	}
	request.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {protocol}}
	if err := request.Write(raw); err != nil {
		return nil, err
	}
	answer, err := http.ReadResponse(bufio.NewReader(io.LimitReader(raw, 64<<10)), request) //nolint:bodyclose // the caller closes the connection
	if err != nil {
		return nil, err
	}
	if answer.StatusCode != http.StatusSwitchingProtocols {
		return nil, fmt.Errorf("it answers %d %s", answer.StatusCode, http.StatusText(answer.StatusCode))
	}
	conn := tls.Client(raw, i.config())
	return conn, conn.HandshakeContext(ctx)
}
