package certwatch

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

func TestExpiry(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	for name, c := range map[string]struct {
		cert          api.Certificate
		warns, blocks bool
	}{
		"node, 31 days left":   {api.Certificate{Kind: api.CertNode, Expires: now.AddDate(0, 0, 31)}, false, false},
		"node, 20 days left":   {api.Certificate{Kind: api.CertNode, Expires: now.AddDate(0, 0, 20)}, true, false},
		"node, expired":        {api.Certificate{Kind: api.CertNode, Expires: now.Add(-time.Second)}, true, true},
		"server, 20 days left": {api.Certificate{Kind: api.CertServer, Expires: now.AddDate(0, 0, 20)}, false, false},
		"server, expired":      {api.Certificate{Kind: api.CertServer, Expires: now.Add(-time.Second)}, true, false},
	} {
		certs := []api.Certificate{c.cert}
		if warning, fault := expiryWarning(certs, now), Expired(certs, now); (warning != "") != c.warns || (fault != "") != c.blocks {
			t.Errorf("%s: warning %q, fault %q", name, warning, fault)
		}
	}
}
