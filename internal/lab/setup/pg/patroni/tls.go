package patroni

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"path"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// certificates authenticate every connection to etcd and to Patroni's API. All hosts of a
// deployment and the lab share one key pair.
type certificates struct {
	once          sync.Once
	err           error
	ca, cert, key []byte
	client        *tls.Config
}

func tlsFiles(h place.Host) (ca, cert, key string) {
	return path.Join(h.DataDir(), "ca.crt"), path.Join(h.DataDir(), "member.crt"), path.Join(h.DataDir(), "member.key")
}

// install writes the files to h, which is one of all.
func (c *certificates) install(ctx context.Context, all []place.Host, h place.Host) error {
	c.once.Do(func() { c.err = c.issue(all) })
	if c.err != nil {
		return fmt.Errorf("issue certificates: %w", c.err)
	}
	ca, cert, key := tlsFiles(h)
	if err := h.Put(ctx, ca, c.ca, 0o600); err != nil {
		return err
	}
	if err := h.Put(ctx, cert, c.cert, 0o600); err != nil {
		return err
	}
	return h.Put(ctx, key, c.key, 0o600)
}

func (c *certificates) issue(hosts []place.Host) error {
	req := pki.Request{CommonName: "member", Server: true, Client: true, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(0, 1, 0)}
	for _, h := range hosts {
		req.Hosts = append(req.Hosts, h.Addr())
	}
	ca, err := pki.NewCA("holdfast lab", req.NotBefore, req.NotAfter)
	if err != nil {
		return err
	}
	pair, err := ca.Issue(req)
	if err != nil {
		return err
	}
	c.ca, c.cert, c.key = ca.CertPEM, pair.CertPEM, pair.KeyPEM
	own, err := tls.X509KeyPair(c.cert, c.key)
	c.client = &tls.Config{Certificates: []tls.Certificate{own}, RootCAs: x509.NewCertPool()}
	c.client.RootCAs.AppendCertsFromPEM(c.ca)
	return err
}
