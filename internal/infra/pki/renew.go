package pki

import (
	"bytes"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// ParseCertificates returns the certificates in PEM text. There is at least one.
func ParseCertificates(text []byte) (certs []*x509.Certificate, err error) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}
		certs = append(certs, cert)
	}
	if len(certs) == 0 {
		return nil, errors.New("no PEM certificate found")
	}
	return certs, nil
}

func encodeCertificate(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

// NotAfter returns the CA's expiry time.
func (ca *CA) NotAfter() time.Time { return ca.cert.NotAfter }

// Signed reports whether the CA issued cert, which may have expired.
func (ca *CA) Signed(cert *x509.Certificate) bool { return cert.CheckSignatureFrom(ca.cert) == nil }

// Renew returns a copy of one of the CA's certificates with a new expiry time. The subject and
// the key stay the same, so old and renewed certificates work together in any combination.
func (ca *CA) Renew(cert *x509.Certificate, notAfter time.Time) ([]byte, error) {
	if !ca.Signed(cert) {
		return nil, fmt.Errorf("the certificate of %s is from another CA", cert.Subject.CommonName)
	}
	t := *cert
	t.SerialNumber, t.NotAfter = nil, notAfter
	der, err := x509.CreateCertificate(rand.Reader, &t, ca.cert, cert.PublicKey, ca.key)
	if err != nil {
		return nil, fmt.Errorf("sign certificate for %s: %w", cert.Subject.CommonName, err)
	}
	return encodeCertificate(der), nil
}

// Extend returns the same CA with a new expiry time.
func (ca *CA) Extend(notAfter time.Time) (*CA, error) {
	certPEM, err := ca.Renew(ca.cert, notAfter)
	if err != nil {
		return nil, err
	}
	return ParseCA(certPEM, ca.KeyPEM)
}

// Extend returns the same CA, valid until at least notAfter. Its CertPEM holds the new
// certificate followed by the original one; see OriginalCA.
func (a *Authority) Extend(notAfter time.Time) (*Authority, error) {
	if !notAfter.After(a.NotAfter()) {
		return a, nil
	}
	ca, err := a.CA.Extend(notAfter)
	if err != nil {
		return nil, err
	}
	if decodeFirstCA(a.CertPEM) != nil { // the original one must not be trusted again
		ca.CertPEM = append(ca.CertPEM, encodeFirstCA(a.CertPEM)...)
	} else {
		ca.CertPEM = append(ca.CertPEM, OriginalCA(a.CertPEM)...)
	}
	return &Authority{ca}, nil
}

// OriginalCA returns ca.crt as it was before any renewal or rotation. The initial Raft voter IDs
// derive from these bytes.
func OriginalCA(caPEM []byte) []byte {
	if first := decodeFirstCA(caPEM); first != nil {
		return first
	}
	if _, rest := pem.Decode(caPEM); bytes.Contains(rest, []byte("-----BEGIN CERTIFICATE-----")) {
		return rest
	}
	return caPEM
}

// Renewal is a node's renewed certificate with that of the CA. It holds no secret.
type Renewal struct {
	CAPEM   []byte `json:"ca"`
	CertPEM []byte `json:"certificate"`
}

// Save replaces ca.crt and node.crt in dir. A crash between the two leaves a working pair.
func (r Renewal) Save(dir string) error {
	if err := atomicfile.Write(filepath.Join(dir, CACertFile), r.CAPEM, 0o644); err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dir, NodeCertFile), r.CertPEM, 0o644)
}
