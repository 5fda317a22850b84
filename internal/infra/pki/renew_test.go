package pki

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"testing"
	"time"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func connect(t *testing.T, client, server *tls.Config) error {
	l := must(tls.Listen("tcp", "127.0.0.1:0", server))
	defer func() { _ = l.Close() }()
	done := make(chan error)
	go func() {
		c := must(l.Accept())
		defer func() { _ = c.Close() }()
		_, err := io.WriteString(c, "hello")
		done <- err
	}()
	c := tls.Client(must(new(net.Dialer).DialContext(t.Context(), "tcp", l.Addr().String())), client)
	defer func() { _ = c.Close() }()
	return errors.Join(c.HandshakeContext(t.Context()), <-done)
}

func TestRenewalAfterExpiry(t *testing.T) {
	now := time.Now()
	past, future := now.AddDate(-1, 0, 0), now.AddDate(1, 0, 0)
	expired := must(NewAuthority("c", past, time.Hour))
	id := must(expired.IssueMember("a", "id1", past, time.Hour))
	dir := t.TempDir()
	if err := id.Save(dir); err != nil {
		t.Fatal(err)
	}
	live := must(NewLiveIdentity(dir, id))
	conf := live.TLS()

	ca := must(must(expired.Extend(now)).Extend(future))
	if !bytes.Equal(OriginalCA(ca.CertPEM), expired.CertPEM) {
		t.Error("two renewals lost the original CA certificate")
	}
	peer := must(ca.Issue("b", now, time.Hour))
	if connect(t, conf, must(peer.TLS())) == nil || connect(t, must(peer.TLS()), conf) == nil {
		t.Error("an expired certificate works")
	}
	leaf := must(ParseCertificates(id.CertPEM))[0]
	renewed := must(ca.Renew(leaf, future))
	other := must(must(NewAuthority("c", now, time.Hour)).Issue("a", now, time.Hour))
	leaf.RawSubject, leaf.Subject.SerialNumber = nil, "id2"
	for name, r := range map[string]Renewal{
		"empty":             {},
		"still expired":     {ca.CertPEM, id.CertPEM},
		"expired CA":        {expired.CertPEM, renewed},
		"another node":      {ca.CertPEM, peer.CertPEM},
		"another cluster":   {other.CAPEM, renewed},
		"another member ID": {ca.CertPEM, must(ca.Renew(leaf, future))},
	} {
		if live.Install(r) == nil || !bytes.Equal(must(LoadIdentity(dir)).CertPEM, id.CertPEM) {
			t.Errorf("%s: installed", name)
		}
	}
	if err := errors.Join(live.Install(Renewal{ca.CertPEM, renewed}), connect(t, conf, must(peer.TLS())), connect(t, must(peer.TLS()), conf)); err != nil {
		t.Error(err)
	}
	if saved := must(LoadIdentity(dir)); saved.MemberID() != "id1" || !bytes.Equal(saved.CertPEM, renewed) {
		t.Error("the renewal was not saved with its member ID")
	}
	other.CAPEM = ca.CertPEM // it trusts us, so only our check can fail
	if connect(t, conf, must(other.TLS())) == nil || connect(t, must(other.TLS()), conf) == nil {
		t.Error("another cluster's certificate works")
	}
}
