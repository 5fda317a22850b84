package pki

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ServerCertificate is a certificate that the user supplies for Postgres.
type ServerCertificate struct {
	KeyPair            // CertPEM includes the intermediates
	RootPEM  []byte    // the self-signed end of the chain
	NotAfter time.Time // the earliest expiry in the chain
}

const maxPEMSize = 1 << 20

// LoadServerCertificate reads a certificate and refuses what Postgres or libpq would. The root
// comes from caFile, which may be empty, from certFile or from the system's trust store.
func LoadServerCertificate(certFile, keyFile, caFile string, now time.Time) (*ServerCertificate, error) {
	certs, err := readCertificates(certFile)
	if err != nil {
		return nil, err
	}
	if caFile != "" {
		more, err := readCertificates(caFile)
		if err != nil {
			return nil, err
		}
		certs = append(certs, more...)
	}
	keyPEM, err := readKeyOf(certs[0], keyFile)
	if err != nil {
		return nil, err
	}
	chain, err := buildChain(certs, now)
	if err == nil {
		err = checkForOpenSSL(chain)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", certFile, err)
	}
	root := chain[len(chain)-1]
	s := &ServerCertificate{KeyPair: KeyPair{KeyPEM: keyPEM}, RootPEM: encodeCertificate(root.Raw), NotAfter: root.NotAfter}
	for _, cert := range chain[:max(1, len(chain)-1)] {
		s.CertPEM = append(s.CertPEM, encodeCertificate(cert.Raw)...)
		if cert.NotAfter.Before(s.NotAfter) {
			s.NotAfter = cert.NotAfter
		}
	}
	return s, nil
}

func readPEM(path string, secret bool) ([]byte, error) {
	switch fi, err := os.Stat(path); {
	case err != nil:
		return nil, err
	case !fi.Mode().IsRegular() || fi.Size() > maxPEMSize:
		return nil, fmt.Errorf("%s: expected a PEM file of at most 1 MB", path)
	case secret && fi.Mode().Perm()&0o007 != 0:
		return nil, fmt.Errorf("%s is accessible to every user (mode %04o): chmod 0600 it", path, fi.Mode().Perm())
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	text, _, err = transform.Bytes(unicode.BOMOverride(transform.Nop), text)
	return text, err
}

func readCertificates(path string) ([]*x509.Certificate, error) {
	text, err := readPEM(path, false)
	if err != nil {
		return nil, err
	}
	certs, err := ParseCertificates(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return certs, nil
}

// readKeyOf returns the private key of leaf in PKCS #8.
func readKeyOf(leaf *x509.Certificate, path string) ([]byte, error) {
	text, err := readPEM(path, true)
	if err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(encodeCertificate(leaf.Raw), text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w; use the key of the first certificate (%s), without a passphrase", path, err, leaf.Subject)
	}
	der, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), err
}

func selfIssued(c *x509.Certificate) bool { return bytes.Equal(c.RawSubject, c.RawIssuer) }

// buildChain returns the longest path from certs[0] to a root, which keeps cross-signed
// intermediates for old clients. Unlike Go, libpq needs that root to be self-signed.
func buildChain(certs []*x509.Certificate, now time.Time) ([]*x509.Certificate, error) {
	o := x509.VerifyOptions{Intermediates: x509.NewCertPool(), CurrentTime: now}
	for _, cert := range certs {
		if !selfIssued(cert) {
			o.Intermediates.AddCert(cert)
			continue
		}
		if o.Roots == nil {
			o.Roots = x509.NewCertPool()
		}
		o.Roots.AddCert(cert)
	}
	chains, err := certs[0].Verify(o)
	if _, invalid := errors.AsType[x509.CertificateInvalidError](err); invalid {
		return nil, fmt.Errorf("%w; get a new server certificate", err)
	}
	const hint = "append the intermediate certificates, and give the root certificate as ca"
	if err != nil {
		return nil, fmt.Errorf("%w; %s", err, hint)
	}
	chain := slices.MaxFunc(chains, func(a, b []*x509.Certificate) int { return len(a) - len(b) })
	if !selfIssued(chain[len(chain)-1]) {
		return nil, errors.New("the chain is incomplete; " + hint)
	}
	return chain, nil
}

// checkForOpenSSL refuses what Go accepts, but would stop Postgres from starting or libpq from connecting.
func checkForOpenSSL(chain []*x509.Certificate) error {
	for _, cert := range chain {
		strong := false // SCRAM channel binding fails with Ed25519
		switch key := cert.PublicKey.(type) {
		case *rsa.PublicKey:
			strong = key.N.BitLen() >= 2048
		case *ecdsa.PublicKey:
			strong = key.Params().BitSize >= 256
		}
		if !strong {
			return fmt.Errorf("unsupported key in %s; use RSA with at least 2048 bits or ECDSA with at least 256", cert.Subject)
		}
	}
	leaf := chain[0]
	if leaf.KeyUsage != 0 && leaf.KeyUsage&x509.KeyUsageDigitalSignature == 0 ||
		len(leaf.ExtKeyUsage) > 0 && !slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageServerAuth) {
		return errors.New("not a server certificate; its key usage must allow digitalSignature and serverAuth")
	}
	if selfIssued(leaf) && leaf.CheckSignature(leaf.SignatureAlgorithm, leaf.RawTBSCertificate, leaf.Signature) != nil {
		return errors.New("the certificate has the same subject as its CA; issue it for the server's name")
	}
	return nil
}
