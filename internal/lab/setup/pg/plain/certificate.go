package plain

import (
	"context"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg"
)

// writeCertificate gives a server a certificate of its own making, where it looks for
// one by default.
func writeCertificate(ctx context.Context, m *pg.Instance) error {
	now := time.Now()
	pair, err := pki.SelfSigned(pki.Request{CommonName: "lab", Server: true, NotBefore: now.Add(-time.Hour), NotAfter: now.AddDate(0, 1, 0)})
	if err != nil {
		return err
	}
	for name, b := range map[string][]byte{"server.crt": pair.CertPEM, "server.key": pair.KeyPEM} {
		if err := m.Host.Put(ctx, filepath.Join(m.DataDir, name), b, 0o600); err != nil {
			return err
		}
	}
	return nil
}
