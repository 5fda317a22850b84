package clustertest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
)

// SetServerCertificate issues a certificate from a new CA and names it in postgres.tls.
// It does not reload the configuration.
func (n *Node) SetServerCertificate(valid time.Duration) {
	n.c.t.Helper()
	past, expiry := time.Now().Add(-time.Hour), time.Now().Add(valid)
	ca, err := pki.NewCA("test CA", past, expiry)
	n.c.must(err)
	pair, err := ca.Issue(pki.Request{CommonName: n.Name, Hosts: []string{n.Host, "db.test"}, Server: true, NotBefore: past, NotAfter: expiry})
	n.c.must(err)
	for name, text := range map[string][]byte{"db.crt": pair.CertPEM, "db.key": pair.KeyPEM, "root.crt": ca.CertPEM} {
		n.c.must(os.WriteFile(filepath.Join(n.EtcDir(), name), text, 0o600))
	}
	line := fmt.Sprintf("  tls: {cert: %[1]s/db.crt, key: %[1]s/db.key, ca: %[1]s/root.crt}\n", n.EtcDir())
	n.EditConfig(func(s string) string {
		return strings.Replace(strings.Replace(s, line, "", 1), "\npostgres:\n", "\npostgres:\n"+line, 1)
	})
}

// VerifyFull connects with psql and sslmode=verify-full, trusting the last SetServerCertificate.
func (n *Node) VerifyFull() error {
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	dsn := fmt.Sprintf("%s host=db.test hostaddr=%s sslmode=verify-full sslrootcert=%s/root.crt", n.AppDSN(), n.Host, n.EtcDir())
	if out, err := exec.CommandContext(ctx, filepath.Join(n.c.BinDir, "psql"), "-XAtc", "SELECT 1", dsn).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// ReconnectStandbys ends the primary's replication connections and waits for new ones.
func (c *Cluster) ReconnectStandbys() {
	c.t.Helper()
	primary, want := c.Primary(), len(c.Standbys())
	since := primary.Exec("postgres", "SELECT now(), count(pg_terminate_backend(pid)) FROM pg_stat_replication")
	c.Eventually("the standbys to reconnect", func() error {
		got, err := primary.Query("postgres", "SELECT pid FROM pg_stat_replication WHERE state = 'streaming' AND backend_start > '"+since+"'")
		if err == nil && len(got) < want {
			err = fmt.Errorf("%d of %d stream", len(got), want)
		}
		return err
	})
}
