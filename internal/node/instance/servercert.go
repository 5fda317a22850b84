package instance

import (
	"bytes"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// ReplicationCAExpiry returns when this node's replication CA expires.
func (rc *replicationCA) ReplicationCAExpiry() time.Time { return rc.ca.Load().NotAfter() }

// extendIfDue keeps the CA's key, so issued credentials stay valid.
func (rc *replicationCA) extendIfDue() error {
	ca, now := rc.ca.Load(), time.Now()
	if ca.NotAfter().After(now.AddDate(1, 0, 0)) {
		return nil
	}
	ca, err := ca.Extend(now.AddDate(certYears, 0, 0))
	if err != nil {
		return err
	}
	rc.ca.Store(ca) // even if it cannot be saved: the next agent extends it again
	rc.log.Info("replication CA renewed", "expires", ca.NotAfter())
	return atomicfile.Write(filepath.Join(rc.cfg.StateDir, replicationCAFile), ca.CertPEM, 0o600)
}

// serverRoots returns the CAs with which a standby verifies this server. The replication CA is
// always among them, for a return to the built-in certificate. Clients of the replication roles
// are verified by the replication CA alone.
func (rc *replicationCA) serverRoots() []byte {
	if s := rc.server.Load(); s != nil {
		return slices.Concat(rc.ca.Load().CertPEM, s.RootPEM)
	}
	return rc.ca.Load().CertPEM
}

func (rc *replicationCA) serverPair() (pki.KeyPair, error) {
	if s := rc.server.Load(); s != nil {
		return s.KeyPair, nil
	}
	r := certRequest("holdfast-server-" + rc.cfg.Cluster + "-" + string(rc.cfg.Self))
	r.Server, r.Hosts = true, []string{rc.cfg.Address}
	return rc.ca.Load().Issue(r)
}

func (rc *replicationCA) tlsPath(name string) string {
	return filepath.Join(rc.cfg.RunDir, "tls", name)
}

// writeServerFiles puts the server's certificate on tmpfs, so that no base backup contains a key.
func (rc *replicationCA) writeServerFiles() error {
	rc.filesMu.Lock()
	defer rc.filesMu.Unlock()
	pair, err := rc.serverPair()
	if err != nil {
		return err
	}
	if err := rc.makeDir(rc.tlsPath(""), 0o700); err != nil {
		return err
	}
	if err := rc.writeVolatile(rc.tlsPath("server.key"), pair.KeyPEM); err != nil {
		return err
	}
	if err := rc.writeVolatile(rc.tlsPath("server.crt"), pair.CertPEM); err != nil {
		return err
	}
	return rc.writeVolatile(rc.tlsPath("ca.crt"), rc.ca.Load().CertPEM)
}

// serverFilesCurrent inspects the files, because an earlier agent may have written them.
func (rc *replicationCA) serverFilesCurrent() bool {
	ca := rc.ca.Load()
	if caPEM, _ := rc.readAsPostgres(rc.tlsPath("ca.crt")); !bytes.Equal(caPEM, ca.CertPEM) {
		return false
	}
	certPEM, _ := rc.readAsPostgres(rc.tlsPath("server.crt"))
	if s := rc.server.Load(); s != nil {
		return bytes.Equal(certPEM, s.CertPEM)
	}
	certs, err := pki.ParseCertificates(certPEM)
	return err == nil && ca.Signed(certs[0])
}
