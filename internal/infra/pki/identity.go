package pki

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// serverName is in every node's certificate: agents are identified by their CA,
// not by their address. Issued certificates contain it, so it cannot change.
const serverName = "register.holdfast.internal"

// Names of the files that Authority.Save and Identity.Save write.
const (
	CACertFile   = "ca.crt"
	CAKeyFile    = "ca.key"
	NodeCertFile = "node.crt"
	NodeKeyFile  = "node.key"
)

// clockSkew is how far agent certificates are backdated.
const clockSkew = time.Hour

// Authority is the CA of one cluster's agents. Anyone with its key can join.
type Authority struct{ *CA }

// NewAuthority creates a cluster's CA.
func NewAuthority(cluster string, now time.Time, valid time.Duration) (*Authority, error) {
	ca, err := NewCA(cluster+authoritySuffix, now.Add(-clockSkew), now.Add(valid))
	if err != nil {
		return nil, err
	}
	return &Authority{ca}, nil
}

// Save writes ca.crt and ca.key (mode 0600) into dir; it replaces neither.
func (a *Authority) Save(dir string) error {
	if err := writeNew(filepath.Join(dir, CAKeyFile), a.KeyPEM, 0o600); err != nil {
		return err
	}
	return writeNew(filepath.Join(dir, CACertFile), a.CertPEM, 0o644)
}

// LoadAuthority reads what Save wrote.
func LoadAuthority(dir string) (*Authority, error) {
	cert, err := os.ReadFile(filepath.Join(dir, CACertFile))
	if err != nil {
		return nil, fmt.Errorf("read CA certificate: %w", err)
	}
	key, err := os.ReadFile(filepath.Join(dir, CAKeyFile))
	if err != nil {
		return nil, fmt.Errorf("read CA key: %w", err)
	}
	ca, err := ParseCA(cert, key)
	if err != nil {
		return nil, err
	}
	return &Authority{ca}, nil
}

// Identity is a node's certificate and key, with the cluster's CA certificate.
type Identity struct{ CAPEM, CertPEM, KeyPEM []byte }

// Issue creates the identity of an initial member.
func (a *Authority) Issue(node string, now time.Time, valid time.Duration) (Identity, error) {
	return a.IssueMember(node, "", now, valid)
}

// MemberID returns the ID given to IssueMember. It is empty for an initial member.
func (i Identity) MemberID() string {
	pair, err := i.keyPair()
	if err != nil {
		return ""
	}
	return pair.Leaf.Subject.SerialNumber
}

// IssueMember creates an identity whose ID tells it from earlier members of the same name.
// A renewed certificate must keep the ID.
func (a *Authority) IssueMember(node, id string, now time.Time, valid time.Duration) (Identity, error) {
	pair, err := a.CA.Issue(Request{CommonName: node, MemberID: id, Hosts: []string{serverName}, Server: true, Client: true,
		NotBefore: now.Add(-clockSkew), NotAfter: now.Add(valid)})
	if err != nil {
		return Identity{}, err
	}
	return Identity{CAPEM: a.CertPEM, CertPEM: pair.CertPEM, KeyPEM: pair.KeyPEM}, nil
}

// Save writes ca.crt, node.crt and node.key (mode 0600) into dir; it replaces none.
func (i Identity) Save(dir string) error {
	if err := writeNew(filepath.Join(dir, NodeKeyFile), i.KeyPEM, 0o600); err != nil {
		return err
	}
	if err := writeNew(filepath.Join(dir, NodeCertFile), i.CertPEM, 0o644); err != nil {
		return err
	}
	return writeNew(filepath.Join(dir, CACertFile), i.CAPEM, 0o644)
}

// LoadIdentity reads what Save wrote. A key that others may read is refused.
func LoadIdentity(dir string) (Identity, error) {
	var i Identity
	for name, to := range map[string]*[]byte{CACertFile: &i.CAPEM, NodeCertFile: &i.CertPEM, NodeKeyFile: &i.KeyPEM} {
		b, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			return Identity{}, fmt.Errorf("read this node's certificate: %w", err)
		}
		*to = b
	}
	key := filepath.Join(dir, NodeKeyFile)
	fi, err := os.Stat(key)
	if err != nil {
		return Identity{}, fmt.Errorf("stat this node's key: %w", err)
	}
	if fi.Mode().Perm()&0o077 != 0 {
		return Identity{}, fmt.Errorf("%s may be read by others (mode %04o): chmod 0600 it, and replace it if anybody could have copied it", key, fi.Mode().Perm())
	}
	return i, nil
}

// keyPair takes the key that fits the certificate. There are two after an interrupted LiveIdentity.Switch.
func (i Identity) keyPair() (tls.Certificate, error) {
	pair, err := tls.X509KeyPair(i.CertPEM, i.KeyPEM)
	if _, rest := pem.Decode(i.KeyPEM); err != nil && len(rest) < len(i.KeyPEM) && bytes.Contains(rest, []byte("PRIVATE KEY")) {
		i.KeyPEM = rest
		return i.keyPair()
	}
	return pair, err
}

// TLS is the configuration for both ends of every connection: TLS 1.3, and
// mutual authentication against the cluster CA.
func (i Identity) TLS() (*tls.Config, error) {
	pair, err := i.keyPair()
	if err != nil {
		return nil, fmt.Errorf("read this node's certificate: %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(i.CAPEM) {
		return nil, errors.New("read CA certificate: no PEM certificate found")
	}
	return &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{pair},
		RootCAs:      pool,
		ServerName:   serverName,
		ClientCAs:    pool,
		ClientAuth:   tls.RequireAndVerifyClientCert,

		SessionTicketsDisabled: true, // a ticket would outlast the CA that admitted its holder
	}, nil
}

// writeNew durably creates a file and fails if it exists.
func writeNew(path string, b []byte, mode os.FileMode) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return fmt.Errorf("write a certificate: %w", err)
	}
	_, err = f.Write(b)
	err = errors.Join(err, f.Sync(), f.Close())
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return atomicfile.SyncDir(filepath.Dir(path))
}
