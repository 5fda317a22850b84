package proxy

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
)

func TestCertificateExpiresAndIsRenewed(t *testing.T) {
	now, dir := time.Now().Truncate(time.Second), t.TempDir()
	certFile, keyFile, caFile := filepath.Join(dir, "cert"), filepath.Join(dir, "key"), filepath.Join(dir, "ca")
	write := func(file string, text []byte) {
		if err := os.WriteFile(file, text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	ca := must(pki.NewCA("ca", now.Add(-time.Hour), now.Add(9*time.Hour)))
	issue := func(life time.Duration) pki.KeyPair {
		return must(ca.Issue(pki.Request{CommonName: "db", Hosts: []string{"db"}, Server: true, NotBefore: now, NotAfter: now.Add(life)}))
	}
	first, second := issue(time.Hour), issue(24*time.Hour)
	write(caFile, ca.CertPEM)
	write(certFile, first.CertPEM)
	write(keyFile, first.KeyPEM)
	c, later := must(newCertificate(certFile, keyFile, caFile, slog.New(slog.DiscardHandler), now)), now.Add(2*time.Hour)
	c.reload(later)
	if c.problem(now) != "" || !strings.Contains(c.problem(later), "renew "+certFile) {
		t.Errorf("now %q, later %q", c.problem(now), c.problem(later))
	}
	write(certFile, second.CertPEM) // the key is still the old one
	c.reload(later)
	if !must(c.get(nil)).Leaf.NotAfter.Equal(now.Add(time.Hour)) || !strings.Contains(c.problem(later), "do not load") {
		t.Errorf("half a renewal: %q", c.problem(later))
	}
	write(keyFile, second.KeyPEM)
	c.reload(later)
	if !must(c.get(nil)).Leaf.NotAfter.Equal(now.Add(24*time.Hour)) || c.problem(later) != "" || !c.expiry().Equal(ca.NotAfter()) {
		t.Errorf("renewed: %q, expires %s", c.problem(later), c.expiry())
	}
}
