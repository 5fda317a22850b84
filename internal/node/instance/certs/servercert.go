package certs

import (
	"bytes"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// Expiry returns when this node's replication CA expires.
func (rc *CA) Expiry() time.Time { return rc.current.Load().issuer.NotAfter() }

// ExtendIfDue keeps the CA's key, so issued credentials stay valid.
func (rc *CA) ExtendIfDue() error {
	next, now := *rc.current.Load(), time.Now()
	if next.issuer.NotAfter().After(now.AddDate(1, 0, 0)) {
		return nil
	}
	ca, err := next.issuer.Extend(now.AddDate(certYears, 0, 0))
	if err != nil {
		return err
	}
	next.issuer = ca
	rc.current.Store(&next) // even if it cannot be saved: the next agent extends it again
	rc.Log.Info("replication CA renewed", "expires", ca.NotAfter())
	return atomicfile.Write(rc.stem(next.generation)+".crt", ca.CertPEM, 0o600)
}

// ServerRoots returns the CAs with which a standby verifies this server. The replication CA is
// always among them, for a return to the built-in certificate. Clients of the replication roles
// are verified by the replication CA alone.
func (rc *CA) ServerRoots() []byte {
	if s := rc.server.Load(); s != nil {
		return slices.Concat(rc.current.Load().rootsPEM(), s.RootPEM)
	}
	return rc.current.Load().rootsPEM()
}

func (rc *CA) serverPair() (pki.KeyPair, error) {
	if s := rc.server.Load(); s != nil {
		return s.KeyPair, nil
	}
	r := Request("holdfast-server-" + rc.Cluster + "-" + string(rc.Self))
	r.Server, r.Hosts = true, []string{rc.Address}
	return rc.current.Load().issuer.Issue(r)
}

func (rc *CA) tlsPath(name string) string {
	return filepath.Join(rc.RunDir, "tls", name)
}

// WriteServerFiles puts the server's certificate on tmpfs, so that no base backup contains a key.
func (rc *CA) WriteServerFiles() error {
	rc.filesMu.Lock()
	defer rc.filesMu.Unlock()
	pair, err := rc.serverPair()
	if err != nil {
		return err
	}
	if err := rc.MakeDir(rc.tlsPath(""), 0o700); err != nil {
		return err
	}
	if err := rc.WriteVolatile(rc.tlsPath("server.key"), pair.KeyPEM); err != nil {
		return err
	}
	if err := rc.WriteVolatile(rc.tlsPath("server.crt"), pair.CertPEM); err != nil {
		return err
	}
	return rc.WriteVolatile(rc.tlsPath("ca.crt"), rc.current.Load().rootsPEM())
}

// ServerFilesCurrent inspects the files, because an earlier agent may have written them.
func (rc *CA) ServerFilesCurrent() bool {
	cas := rc.current.Load()
	if caPEM, _ := rc.ReadAsPostgres(rc.tlsPath("ca.crt")); !bytes.Equal(caPEM, cas.rootsPEM()) {
		return false
	}
	certPEM, _ := rc.ReadAsPostgres(rc.tlsPath("server.crt"))
	if s := rc.server.Load(); s != nil {
		return bytes.Equal(certPEM, s.CertPEM)
	}
	certs, err := pki.ParseCertificates(certPEM)
	return err == nil && cas.issuer.Signed(certs[0])
}

// UseServerCertificate sets the user's own certificate, or with nil returns to the generated one.
func (rc *CA) UseServerCertificate(own *pki.ServerCertificate) { rc.server.Store(own) }
