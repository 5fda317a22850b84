package certs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// Anybody with a member's certificate can fetch a replication credential. So this node has one
// replication CA for each of the cluster's CAs that it trusts, and `cert rotate` replaces both alike.

// authorities are the replication CAs in use.
type authorities struct {
	generation pki.Generation // of issuer
	issuer     *pki.CA
	trusted    []pki.Generation
	othersPEM  []byte // the trusted CAs besides issuer
}

func (a *authorities) rootsPEM() []byte { return slices.Concat(a.issuer.CertPEM, a.othersPEM) }

const fileStem = "replication-ca"

// stem is the path of a CA's files without their extension.
func (rc *CA) stem(g pki.Generation) string {
	return filepath.Join(rc.StateDir, strings.TrimSuffix(fileStem+"-"+string(g), "-"))
}

// Load reads the CAs from the state directory, creates those that are missing, and removes those that
// are no longer trusted. Without a change it does no I/O.
func (rc *CA) Load() error {
	next := &authorities{trusted: []pki.Generation{""}}
	if rc.Generations != nil {
		next.generation, next.trusted = rc.Generations()
	}
	if now := rc.current.Load(); now != nil && now.generation == next.generation && slices.Equal(now.trusted, next.trusted) {
		return nil
	}
	for _, g := range next.trusted {
		ca, err := rc.loadOrCreate(g)
		if err != nil {
			return err
		}
		if g == next.generation {
			next.issuer = ca
		} else {
			next.othersPEM = append(next.othersPEM, ca.CertPEM...)
		}
	}
	if next.issuer == nil {
		return errors.New("node.crt is not from a CA in ca.crt: copy both from the cluster's directory")
	}
	rc.current.Store(next)
	if rc.Generations == nil {
		return nil
	}
	files, _ := fs.Glob(os.DirFS(rc.StateDir), fileStem+"*")
	for _, name := range files {
		path := filepath.Join(rc.StateDir, name)
		if !slices.ContainsFunc(next.trusted, func(g pki.Generation) bool { return strings.HasPrefix(path, rc.stem(g)+".") }) {
			_ = os.Remove(path) // nothing trusts it
		}
	}
	return nil
}

func (rc *CA) loadOrCreate(g pki.Generation) (*pki.CA, error) {
	certPath, keyPath := rc.stem(g)+".crt", rc.stem(g)+".key"
	certPEM, certErr := os.ReadFile(certPath)
	keyPEM, keyErr := os.ReadFile(keyPath)
	for _, err := range []error{certErr, keyErr} {
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("read replication CA: %w", err)
		}
	}
	if certErr == nil && keyErr == nil {
		ca, err := pki.ParseCA(certPEM, keyPEM)
		if err != nil {
			return nil, fmt.Errorf("replication CA is damaged (%w): remove %s.* to generate a new one", err, rc.stem(g))
		}
		return ca, nil
	}
	r := Request(issuerPrefix(g) + rc.Cluster + "-" + string(rc.Self) + "-authority")
	ca, err := pki.NewCA(r.CommonName, r.NotBefore, r.NotAfter)
	if err != nil {
		return nil, err
	}
	// The certificate comes last: if it exists, the pair is complete.
	if err := atomicfile.Write(keyPath, ca.KeyPEM, 0o600); err != nil {
		return nil, err
	}
	return ca, atomicfile.Write(certPath, ca.CertPEM, 0o600)
}

// issuerPrefix puts the generation first, because pg_stat_ssl cuts a name off.
func issuerPrefix(g pki.Generation) string { return strings.TrimPrefix(string(g)+"-holdfast-", "-") }

// IssuerPrefix starts the name of the CA that issues credentials now.
func (rc *CA) IssuerPrefix() string { return issuerPrefix(rc.current.Load().generation) }
