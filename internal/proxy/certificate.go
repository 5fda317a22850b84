package proxy

import (
	"crypto/sha256"
	"crypto/sha512"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
)

// certificate is what the proxy shows its clients: the files of pool_tls, or else a self-signed one.
type certificate struct {
	certFile, keyFile, caFile string
	log                       *slog.Logger

	current atomic.Pointer[loadedCertificate]
	loaded  string // the version of the files in current; only reload uses it
}

type loadedCertificate struct {
	pair     *tls.Certificate
	binding  []byte // see channelBinding
	notAfter time.Time
	failure  string // why newer files are not in use
}

func newCertificate(certFile, keyFile, caFile string, log *slog.Logger, now time.Time) (*certificate, error) {
	c := &certificate{certFile: certFile, keyFile: keyFile, caFile: caFile, log: log}
	if certFile != "" {
		if err := c.load(now); err != nil {
			return nil, fmt.Errorf("pool_tls: %w", err)
		}
		return c, nil
	}
	r := pki.Request{CommonName: "holdfast proxy", Hosts: []string{"localhost", "127.0.0.1", "::1"}, Server: true,
		NotBefore: now.AddDate(0, 0, -1), NotAfter: now.AddDate(20, 0, 0)}
	pair, err := pki.SelfSigned(r)
	if err != nil {
		return nil, err
	}
	return c, c.use(pair, r.NotAfter)
}

func (c *certificate) use(pair pki.KeyPair, notAfter time.Time) error {
	parsed, err := tls.X509KeyPair(pair.CertPEM, pair.KeyPEM)
	if err == nil {
		c.current.Store(&loadedCertificate{pair: &parsed, binding: channelBinding(parsed.Leaf), notAfter: notAfter})
	}
	return err
}

// channelBinding returns the tls-server-end-point of RFC 5929, or nil for a signature that drivers
// cannot derive one from.
func channelBinding(c *x509.Certificate) []byte {
	switch c.SignatureAlgorithm {
	case x509.SHA1WithRSA, x509.ECDSAWithSHA1, x509.SHA256WithRSA, x509.ECDSAWithSHA256:
		sum := sha256.Sum256(c.Raw)
		return sum[:]
	case x509.SHA384WithRSA, x509.ECDSAWithSHA384:
		sum := sha512.Sum384(c.Raw)
		return sum[:]
	case x509.SHA512WithRSA, x509.ECDSAWithSHA512:
		sum := sha512.Sum512(c.Raw)
		return sum[:]
	}
	return nil
}

// pin returns base with the current certificate, which a renewal does not change, and its channel binding.
func (c *certificate) pin(base *tls.Config) (*tls.Config, []byte) {
	current, pinned := c.current.Load(), base.Clone()
	pinned.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return current.pair, nil }
	pinned.SessionTicketsDisabled = true // a resumed session would keep an earlier certificate
	return pinned, current.binding
}

// version changes with the files' contents. A renewal may keep their size and time.
func (c *certificate) version() string {
	var all []byte
	for _, file := range []string{c.certFile, c.caFile} {
		if info, err := os.Stat(file); err == nil && info.Mode().IsRegular() {
			text, _ := os.ReadFile(file) // load reports the error
			all = append(all, text...)
		}
	}
	return string(all)
}

func (c *certificate) load(now time.Time) error {
	version := c.version()
	own, err := pki.LoadServerCertificate(c.certFile, c.keyFile, c.caFile, now)
	if err == nil {
		err = c.use(own.KeyPair, own.NotAfter)
	}
	if err == nil {
		c.loaded = version
	}
	return err
}

// reload takes renewed files into use. Until they are valid, it keeps the earlier certificate.
func (c *certificate) reload(now time.Time) {
	last := *c.current.Load()
	if c.certFile == "" || last.failure == "" && c.version() == c.loaded {
		return
	}
	err := c.load(now)
	if err == nil {
		c.log.Info("loaded the pool_tls certificate", "expires", c.expiry())
		return
	}
	if last.failure == "" {
		c.log.Warn("cannot load the changed pool_tls files; keeping the earlier certificate", "error", err)
	}
	last.failure = err.Error()
	c.current.Store(&last)
}

func (c *certificate) get(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	return c.current.Load().pair, nil
}

func (c *certificate) expiry() time.Time { return c.current.Load().notAfter }

// problem says why clients that verify the certificate fail, or returns "".
func (c *certificate) problem(now time.Time) string {
	current := c.current.Load()
	if !now.After(current.notAfter) {
		return ""
	}
	text := "the pool_tls certificate expired at " + current.notAfter.UTC().Format(time.RFC3339)
	if current.failure != "" {
		return text + ", and its new files do not load: " + current.failure
	}
	return text + "; renew " + c.certFile
}
