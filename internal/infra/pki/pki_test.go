package pki

import (
	"crypto/tls"
	"crypto/x509"
	"testing"
	"time"
)

func TestIssue(t *testing.T) {
	from, to := time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	ca, err := NewCA("ca", from, to)
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := ca.Issue(Request{CommonName: "db", Hosts: []string{"::1", "db.test"}, Server: true, NotBefore: from, NotAfter: to})
	if err != nil {
		t.Fatal(err)
	}
	pair, err := tls.X509KeyPair(leaf.CertPEM, leaf.KeyPEM)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca.CertPEM)
	for host, valid := range map[string]bool{"::1": true, "db.test": true, "other.test": false} {
		if _, err := pair.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: host}); (err == nil) != valid {
			t.Errorf("verify for %s: %v", host, err)
		}
	}
	if _, err := pair.Leaf.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}); err == nil {
		t.Error("a server certificate is valid for a client")
	}
	for name, bad := range map[string]KeyPair{"leaf": leaf, "wrong key": {ca.CertPEM, leaf.KeyPEM}, "empty": {}} {
		if _, err := ParseCA(bad.CertPEM, bad.KeyPEM); err == nil {
			t.Errorf("ParseCA accepts: %s", name)
		}
	}
}
