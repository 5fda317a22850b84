package instance

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// replicationCA is this node's own CA. Its Postgres accepts replication only with a
// certificate from it, so a credential is valid for one node. It is stored outside the data
// directory and is never cloned.
type replicationCA struct {
	*env

	ca      atomic.Pointer[pki.CA]
	server  atomic.Pointer[pki.ServerCertificate] // the user's own, or nil
	filesMu sync.Mutex                            // held across writes to tmpfs
}

const replicationCAFile = "replication-ca.crt"

// peerPrefix starts the common name of every peer certificate.
const peerPrefix = "holdfast-peer-"

const certYears = 20

// load reads the CA from the state directory, or creates it.
func (rc *replicationCA) load() error {
	certPath, keyPath := filepath.Join(rc.cfg.StateDir, replicationCAFile), filepath.Join(rc.cfg.StateDir, "replication-ca.key")
	certPEM, certErr := os.ReadFile(certPath)
	keyPEM, keyErr := os.ReadFile(keyPath)
	for _, err := range []error{certErr, keyErr} {
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("read replication CA: %w", err)
		}
	}
	if certErr == nil && keyErr == nil {
		ca, err := pki.ParseCA(certPEM, keyPEM)
		if err != nil {
			return fmt.Errorf("replication CA is damaged (%w): remove replication-ca.* from the state directory to generate a new one", err)
		}
		rc.ca.Store(ca)
		return nil
	}
	r := certRequest("holdfast-" + rc.cfg.Cluster + "-" + string(rc.cfg.Self) + "-authority")
	ca, err := pki.NewCA(r.CommonName, r.NotBefore, r.NotAfter)
	if err != nil {
		return err
	}
	rc.ca.Store(ca)
	// The certificate comes last: if it exists, the pair is complete.
	if err := atomicfile.Write(keyPath, ca.KeyPEM, 0o600); err != nil {
		return err
	}
	return atomicfile.Write(certPath, ca.CertPEM, 0o600)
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
	pair, err := rc.ca.Load().Issue(r)
	if err != nil {
		return Credential{}, err
	}
	return Credential{CertPEM: pair.CertPEM, KeyPEM: pair.KeyPEM, RootPEM: rc.serverRoots()}, nil
}
