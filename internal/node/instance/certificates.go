package instance

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/atomicfile"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/pki"
)

// replicationCA is this node's own CA. Its Postgres accepts replication only with a
// certificate from it, so a credential is valid for one node. It is stored outside the data
// directory and is never cloned.
type replicationCA struct {
	*env

	ca *pki.CA // set once by load
}

// peerPrefix starts the common name of every peer certificate.
const peerPrefix = "holdfast-peer-"

const certYears = 20

// load reads the CA from the state directory, or creates it.
func (rc *replicationCA) load() error {
	certPath, keyPath := filepath.Join(rc.cfg.StateDir, "replication-ca.crt"), filepath.Join(rc.cfg.StateDir, "replication-ca.key")
	certPEM, certErr := os.ReadFile(certPath)
	keyPEM, keyErr := os.ReadFile(keyPath)
	for _, err := range []error{certErr, keyErr} {
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("read replication CA: %w", err)
		}
	}
	var err error
	if certErr == nil && keyErr == nil {
		if rc.ca, err = pki.ParseCA(certPEM, keyPEM); err != nil {
			return fmt.Errorf("replication CA is damaged (%w): remove replication-ca.* from the state directory to generate a new one", err)
		}
		return nil
	}
	r := certRequest("holdfast-" + rc.cfg.Cluster + "-" + string(rc.cfg.Self) + "-authority")
	if rc.ca, err = pki.NewCA(r.CommonName, r.NotBefore, r.NotAfter); err != nil {
		return err
	}
	// The certificate comes last: if it exists, the pair is complete.
	if err := atomicfile.Write(keyPath, rc.ca.KeyPEM, 0o600); err != nil {
		return err
	}
	return atomicfile.Write(certPath, rc.ca.CertPEM, 0o600)
}

// certRequest backdates the validity by a day to allow for clock skew.
func certRequest(commonName string) pki.Request {
	now := time.Now()
	return pki.Request{CommonName: commonName, NotBefore: now.AddDate(0, 0, -1), NotAfter: now.AddDate(certYears, 0, 0)}
}

func (rc *replicationCA) issueClient(node cluster.NodeID) (Credential, error) {
	if err := checkNames(rc.cfg.Cluster, node); err != nil {
		return Credential{}, err
	}
	r := certRequest(peerCertName(node, rc.memberIDs()[node]))
	r.Client = true
	pair, err := rc.ca.Issue(r)
	if err != nil {
		return Credential{}, err
	}
	return Credential{CertPEM: pair.CertPEM, KeyPEM: pair.KeyPEM, RootPEM: rc.ca.CertPEM}, nil
}

// writeServerFiles issues a server certificate on tmpfs for each start, so that no base backup
// contains a key.
func (rc *replicationCA) writeServerFiles() error {
	r := certRequest("holdfast-server-" + rc.cfg.Cluster + "-" + string(rc.cfg.Self))
	r.Server, r.Hosts = true, []string{rc.cfg.Address}
	pair, err := rc.ca.Issue(r)
	if err != nil {
		return err
	}
	dir := filepath.Join(rc.cfg.RunDir, "tls")
	if err := rc.makeDir(dir, 0o700); err != nil {
		return err
	}
	return errors.Join(rc.writeVolatile(filepath.Join(dir, "ca.crt"), rc.ca.CertPEM),
		rc.writeVolatile(filepath.Join(dir, "server.key"), pair.KeyPEM),
		rc.writeVolatile(filepath.Join(dir, "server.crt"), pair.CertPEM))
}
