package pki

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"time"
)

// ProxyServerTLS is TLS for the port that proxies connect to, where a client certificate is
// optional. Proxies get tokens instead, because any certificate from the CA may join the cluster.
func (l *LiveIdentity) ProxyServerTLS() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		conf := l.current.Load().conf.Clone()
		conf.ClientAuth = tls.VerifyClientCertIfGiven
		return conf, nil
	}}
}

// ProxyClientTLS verifies agents against the cluster's CA. It ignores the CA's own expiry: a
// renewal extends the CA under the same key, and must not require new files on every proxy.
func ProxyClientTLS(caPEM []byte) (*tls.Config, error) {
	cas, err := ParseCertificates(caPEM)
	if err != nil {
		return nil, fmt.Errorf("read CA certificate: %w", err)
	}
	roots := x509.NewCertPool()
	for _, ca := range cas {
		ca.NotAfter = time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)
		roots.AddCert(ca)
	}
	return &tls.Config{MinVersion: tls.VersionTLS13, RootCAs: roots, ServerName: serverName}, nil
}

// CAPEM returns the cluster's CA certificate.
func (l *LiveIdentity) CAPEM() []byte { return l.current.Load().CAPEM }
