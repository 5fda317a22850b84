package pki

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// LiveIdentity is an identity that can be renewed while it is in use. Open connections are
// not affected.
type LiveIdentity struct {
	dir     string
	mu      sync.Mutex // orders changes; handshakes never wait for it
	current atomic.Pointer[parsedIdentity]
}

type parsedIdentity struct {
	Identity
	conf     *tls.Config
	ca, leaf *x509.Certificate
	trusted  []Generation
}

func parseIdentity(id Identity) (*parsedIdentity, error) {
	conf, err := id.TLS()
	if err != nil {
		return nil, err
	}
	cas, err := ParseCertificates(id.CAPEM)
	if err != nil {
		return nil, fmt.Errorf("read CA certificate: %w", err)
	}
	leaf := conf.Certificates[0].Leaf
	issuer := slices.IndexFunc(cas, func(ca *x509.Certificate) bool { return bytes.Equal(ca.RawSubject, leaf.RawIssuer) })
	return &parsedIdentity{id, conf, cas[max(issuer, 0)], leaf, Generations(id.CAPEM)}, nil
}

func (p *parsedIdentity) verify(cert *x509.Certificate) error {
	_, err := cert.Verify(x509.VerifyOptions{Roots: p.conf.RootCAs, DNSName: serverName})
	return err
}

// NewLiveIdentity starts with id, which is stored in dir.
func NewLiveIdentity(dir string, id Identity) (*LiveIdentity, error) {
	p, err := parseIdentity(id)
	if err != nil {
		return nil, err
	}
	l := &LiveIdentity{dir: dir}
	l.current.Store(p)
	return l, nil
}

// TLS is like Identity.TLS, but each handshake uses the current certificates.
func (l *LiveIdentity) TLS() *tls.Config {
	conf := l.current.Load().conf.Clone()
	conf.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return l.current.Load().conf, nil }
	conf.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return &l.current.Load().conf.Certificates[0], nil
	}
	conf.InsecureSkipVerify = true // RootCAs has no callback, so VerifyConnection does the same check
	conf.VerifyConnection = func(s tls.ConnectionState) error {
		if err := l.current.Load().verify(s.PeerCertificates[0]); err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: s.PeerCertificates, Err: err}
		}
		return nil
	}
	return conf
}

// Expiry returns when the certificates in use expire.
func (l *LiveIdentity) Expiry() (node, ca time.Time) {
	p := l.current.Load()
	return p.leaf.NotAfter, p.ca.NotAfter
}

// Install checks a renewal, saves it and starts using it.
func (l *LiveIdentity) Install(r Renewal) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	next, err := l.successor(Identity{CAPEM: r.CAPEM, CertPEM: r.CertPEM, KeyPEM: l.current.Load().KeyPEM})
	if err != nil {
		return err
	}
	if err := r.Save(l.dir); err != nil {
		return err
	}
	l.current.Store(next)
	return nil
}

// Reload checks the stored files and starts using them.
func (l *LiveIdentity) Reload() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	id, err := LoadIdentity(l.dir)
	if err != nil {
		return err
	}
	next, err := l.successor(id)
	if err != nil {
		return err
	}
	l.current.Store(next)
	return nil
}

// successor accepts only an identity that peers take for the same member.
func (l *LiveIdentity) successor(id Identity) (*parsedIdentity, error) {
	next, err := parseIdentity(id)
	switch old := l.current.Load(); {
	case err != nil:
		return nil, err
	case !SameCluster(next.CAPEM, old.CAPEM):
		return nil, ErrOtherCluster
	case next.leaf.Subject.String() != old.leaf.Subject.String():
		return nil, fmt.Errorf("node.crt is for %s, but this member is %s", next.leaf.Subject, old.leaf.Subject)
	}
	return next, next.verify(next.leaf)
}
