// Package pki creates certificate authorities and issues certificates, with
// ECDSA P-256 keys in PKCS #8. It also stores the identities with which agents
// authenticate each other.
package pki

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"time"
)

// KeyPair is a certificate and its private key.
type KeyPair struct{ CertPEM, KeyPEM []byte }

// Request describes a certificate. Backdate NotBefore to allow for clock skew.
type Request struct {
	CommonName          string
	MemberID            string   // stored as the subject's serial number
	Hosts               []string // IP addresses and DNS names
	Server, Client      bool     // the TLS roles that it may be used for
	NotBefore, NotAfter time.Time
}

// CA is a self-signed certificate authority that issues leaf certificates.
type CA struct {
	KeyPair
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// NewCA creates a CA. No certificate that it issues may have the same common
// name, because OpenSSL would treat that one as self-signed.
func NewCA(commonName string, notBefore, notAfter time.Time) (*CA, error) {
	t := Request{CommonName: commonName, NotBefore: notBefore, NotAfter: notAfter}.template()
	t.IsCA, t.BasicConstraintsValid, t.MaxPathLenZero = true, true, true
	t.KeyUsage = x509.KeyUsageCertSign
	pair, err := sign(t, nil)
	if err != nil {
		return nil, err
	}
	return ParseCA(pair.CertPEM, pair.KeyPEM)
}

// ParseCA parses a CA and checks that the key matches the certificate.
func ParseCA(certPEM, keyPEM []byte) (*CA, error) {
	pair, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return nil, fmt.Errorf("parse CA: %w", err)
	}
	key, ok := pair.PrivateKey.(*ecdsa.PrivateKey)
	if !ok || !pair.Leaf.IsCA {
		return nil, errors.New("parse CA: expected a CA certificate with an ECDSA key")
	}
	return &CA{KeyPair{certPEM, keyPEM}, pair.Leaf, key}, nil
}

// Issue generates a key and signs a certificate for it.
func (ca *CA) Issue(r Request) (KeyPair, error) { return sign(r.template(), ca) }

// SelfSigned generates a key and a self-signed leaf certificate.
func SelfSigned(r Request) (KeyPair, error) { return sign(r.template(), nil) }

// template leaves the serial number unset, so that crypto/x509 draws a random one.
func (r Request) template() *x509.Certificate {
	t := &x509.Certificate{
		Subject:   pkix.Name{CommonName: r.CommonName, SerialNumber: r.MemberID},
		NotBefore: r.NotBefore,
		NotAfter:  r.NotAfter,
		KeyUsage:  x509.KeyUsageDigitalSignature,
	}
	if r.Server {
		t.ExtKeyUsage = append(t.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	}
	if r.Client {
		t.ExtKeyUsage = append(t.ExtKeyUsage, x509.ExtKeyUsageClientAuth)
	}
	for _, host := range r.Hosts {
		if ip := net.ParseIP(host); ip != nil {
			t.IPAddresses = append(t.IPAddresses, ip)
		} else if host != "" {
			t.DNSNames = append(t.DNSNames, host)
		}
	}
	return t
}

// sign certifies a new key. With a nil issuer the certificate is self-signed.
func sign(t *x509.Certificate, issuer *CA) (KeyPair, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return KeyPair{}, fmt.Errorf("generate key: %w", err)
	}
	if issuer == nil {
		issuer = &CA{cert: t, key: key}
	}
	certDER, err := x509.CreateCertificate(rand.Reader, t, issuer.cert, key.Public(), issuer.key)
	if err != nil {
		return KeyPair{}, fmt.Errorf("sign certificate for %s: %w", t.Subject.CommonName, err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return KeyPair{}, fmt.Errorf("encode key: %w", err)
	}
	return KeyPair{
		CertPEM: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER}),
		KeyPEM:  pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}),
	}, nil
}
