// Package certs keeps this node's replication CA, and issues the server's and the peers' certificates.
package certs

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
)

// CA is this node's own CA. Its Postgres accepts replication only with a
// certificate from it, so a credential is valid for one node. It is stored outside the data
// directory and is never cloned.
type CA struct {
	*pgenv.Env
	Generations func() (issuer pki.Generation, trusted []pki.Generation) // of the cluster's CA; may be nil

	current atomic.Pointer[authorities]
	server  atomic.Pointer[pki.ServerCertificate] // the user's own, or nil
	filesMu sync.Mutex                            // held across writes to tmpfs
}

const certYears = 20

// Request backdates the validity by a day to allow for clock skew.
func Request(commonName string) pki.Request {
	now := time.Now()
	return pki.Request{CommonName: commonName, NotBefore: now.AddDate(0, 0, -1), NotAfter: now.AddDate(certYears, 0, 0)}
}

// IssueClient returns a credential that lets node replicate from this Postgres only.
func (rc *CA) IssueClient(node cluster.NodeID) (Credential, error) {
	if err := pgname.Check(rc.Cluster, node); err != nil {
		return Credential{}, err
	}
	r := Request(pgname.PeerCert(node, rc.Members()[node]))
	r.Client = true
	pair, err := rc.current.Load().issuer.Issue(r)
	if err != nil {
		return Credential{}, err
	}
	return Credential{CertPEM: pair.CertPEM, KeyPEM: pair.KeyPEM, RootPEM: rc.ServerRoots()}, nil
}

// Credential is a client certificate for replication from one node's Postgres. RootPEM
// verifies that server.
type Credential struct {
	CertPEM []byte `json:"CertPEM"`
	KeyPEM  []byte `json:"KeyPEM"`
	RootPEM []byte `json:"RootPEM"`
}

// TLSConfig verifies the server by its CA alone. No other server has a certificate from that
// CA.
func (c Credential) TLSConfig() (*tls.Config, error) {
	cert, err := tls.X509KeyPair(c.CertPEM, c.KeyPEM)
	if err != nil {
		return nil, fmt.Errorf("parse replication credential: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(c.RootPEM) {
		return nil, errors.New("the replication credential has no CA certificate")
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{cert}, InsecureSkipVerify: true, // checked below
		VerifyConnection: func(s tls.ConnectionState) error {
			if len(s.PeerCertificates) == 0 {
				return errors.New("the server presented no certificate")
			}
			between := x509.NewCertPool()
			for _, c := range s.PeerCertificates[1:] {
				between.AddCert(c)
			}
			_, err := s.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: between})
			return err
		},
	}, nil
}
