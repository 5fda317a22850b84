package instance

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// UpdateCertificates makes Postgres present the user's certificate, or a built-in one if that is
// nil. It also extends the replication CA in its last year. Without a change it only reads tmpfs.
func (sr *settingsReporter) UpdateCertificates(server *pki.ServerCertificate) error {
	sr.certs.server.Store(server)
	err := sr.certs.extendIfDue()
	if s := sr.postmaster.current(); s == nil || !s.managed || sr.certs.serverFilesCurrent() {
		return err
	}
	defer sr.postmaster.reload()
	return errors.Join(err, sr.certs.writeServerFiles())
}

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

// upstreamRootsChanged reports whether the stored credential may no longer verify the upstream.
func (fo *follower) upstreamRootsChanged(ctx context.Context, upstream cluster.NodeID) bool {
	cred, err := fo.peers.credential(ctx, upstream)
	stored, readErr := fo.readAsPostgres(fo.peers.credentialPath(serverRoot))
	return err == nil && readErr == nil && !bytes.Equal(stored, cred.RootPEM)
}
