// Package certwatch keeps the certificates of the agent and of Postgres current, and warns before they expire.
package certwatch

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance"
)

const (
	certCheckInterval = 10 * time.Second
	// serverCertMargin is how long before its expiry the user's certificate is withdrawn.
	// Standbys verify it too, and could not reconnect afterwards.
	serverCertMargin = time.Minute
)

// Watcher holds the certificates in use.
type Watcher struct {
	identity *pki.LiveIdentity
	inst     *instance.Instance // nil on a witness
	board    *alarm.Board
	log      *slog.Logger
	server   atomic.Pointer[pki.ServerCertificate]

	mu        sync.Mutex
	serverErr error // why postgres.tls could not be loaded at startup
}

// LoadServerCertificate reads and validates postgres.tls. It returns nil if that is not set.
func LoadServerCertificate(c *config.Node) (*pki.ServerCertificate, error) {
	files := c.Postgres.TLS
	if self, _ := c.Self(); files.Cert == "" || self.Witness {
		return nil, nil
	}
	return pki.LoadServerCertificate(files.Cert, files.Key, files.CA, time.Now())
}

// New loads postgres.tls and checks all certificates once. A bad postgres.tls only raises an alarm,
// because it must not keep a member down.
func New(conf *config.Node, identity *pki.LiveIdentity, inst *instance.Instance, board *alarm.Board, log *slog.Logger) *Watcher {
	server, err := LoadServerCertificate(conf)
	c := &Watcher{identity: identity, inst: inst, board: board, log: log, serverErr: err}
	c.server.Store(server)
	c.check()
	return c
}

// Reload reads all files again. After an error nothing has changed.
func (c *Watcher) Reload(conf *config.Node) error {
	server, err := LoadServerCertificate(conf)
	if err != nil {
		return conf.At("postgres.tls", err)
	}
	if err := c.identity.Reload(); err != nil {
		return conf.At("identity", err)
	}
	c.mu.Lock()
	c.server.Store(server)
	c.serverErr = nil
	c.mu.Unlock()
	c.check()
	return nil
}

// Install replaces this node's certificate with one from `holdfast cert renew`.
func (c *Watcher) Install(r pki.Renewal) error {
	if err := c.identity.Install(r); err != nil {
		return err
	}
	c.log.Info("certificates renewed")
	c.check()
	return nil
}

// Apply makes Postgres follow a step of a rotation.
func (c *Watcher) Apply() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.inst == nil {
		return nil
	}
	server, _ := c.serverCertificate()
	return c.inst.UpdateCertificates(server)
}

// Run checks the certificates until ctx ends.
func (c *Watcher) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(certCheckInterval):
			c.check()
		}
	}
}

func (c *Watcher) check() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.inst != nil {
		c.board.Set(alarm.ServerCert, c.updatePostgres())
	}
	c.board.Set(alarm.CertExpiry, expiryWarning(c.List(), time.Now()))
}

// updatePostgres returns the text of alarm.ServerCert. The caller holds c.mu.
func (c *Watcher) updatePostgres() string {
	server, problem := c.serverCertificate()
	if err := c.inst.UpdateCertificates(server); err != nil {
		return "cannot update the certificates of Postgres: " + err.Error()
	}
	return problem
}

// serverCertificate returns the user's certificate, or why Postgres cannot use it. The caller holds c.mu.
func (c *Watcher) serverCertificate() (server *pki.ServerCertificate, problem string) {
	const fallback = "Postgres uses a built-in certificate, which sslmode=verify-full rejects; fix postgres.tls and run `holdfast config reload`: "
	server = c.server.Load()
	if c.serverErr != nil {
		problem = fallback + c.serverErr.Error()
	} else if server != nil && time.Until(server.NotAfter) < serverCertMargin {
		server, problem = nil, fallback+"the certificate has expired"
	}
	return server, problem
}

// List returns the expiry of each certificate. It never waits for I/O.
func (c *Watcher) List() []api.Certificate {
	if c == nil {
		return nil
	}
	node, ca := c.identity.Expiry()
	all := []api.Certificate{{Kind: api.CertNode, Expires: node}, {Kind: api.CertCA, Expires: ca}}
	if c.inst != nil {
		all = append(all, api.Certificate{Kind: api.CertReplicationCA, Expires: c.inst.ReplicationCAExpiry()})
	}
	if s := c.server.Load(); s != nil {
		all = append(all, api.Certificate{Kind: api.CertServer, Expires: s.NotAfter})
	}
	return all
}

// Expired says why peers would refuse this node's next connection. Open ones go on
// working, so nothing else shows it. An expired postgres.tls is replaced by a built-in certificate.
func Expired(certs []api.Certificate, now time.Time) string {
	for _, c := range certs {
		if c.CutsOff(now) {
			return fmt.Sprintf("its %s certificate has expired, and the other members accept no new connection with it", c.Kind)
		}
	}
	return ""
}

func expiryWarning(certs []api.Certificate, now time.Time) string {
	var warnings []string
	for _, c := range certs {
		days, verb, action := 30, "expires", "run `holdfast cert renew DIR`"
		switch c.Kind {
		case api.CertServer: // ACME clients renew 30 days ahead
			days, action = 14, "replace the files in postgres.tls and run `holdfast config reload`"
		case api.CertReplicationCA:
			action = "check that the state directory is writable"
		}
		if c.Expires.Before(now) {
			verb = "EXPIRED"
		}
		if c.Expires.Before(now.AddDate(0, 0, days)) {
			warnings = append(warnings, fmt.Sprintf("the %s certificate %s on %s: %s", c.Kind, verb, c.Expires.UTC().Format("2006-01-02 15:04 MST"), action))
		}
	}
	return strings.Join(warnings, "; ")
}
