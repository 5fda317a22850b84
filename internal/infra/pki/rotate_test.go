package pki

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func TestRotation(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	now, dir := time.Now(), t.TempDir()
	first, err := NewAuthority("orders", now, time.Hour)
	must(err)
	old, err := first.IssueMember("a", "x1", now, time.Hour)
	must(err)
	must(old.Save(dir))
	live, err := NewLiveIdentity(dir, old)
	must(err)
	accepts := func(id Identity) bool {
		pair, err := id.keyPair()
		must(err)
		return live.current.Load().verify(pair.Leaf) == nil
	}
	previous := old
	for range 2 {
		ca, err := NewSuccessor("orders", live.CAPEM(), now, time.Hour)
		must(err)
		next, err := ca.IssueMember("a", "x1", now, time.Hour)
		must(err)
		pair := KeyPair{next.CertPEM, next.KeyPEM}
		if live.Switch(pair) == nil || live.Distrust(ca.CertPEM) == nil {
			t.Fatal("a step succeeded before the one that it needs")
		}
		for range 2 {
			must(live.Trust(ca.CertPEM))
			must(live.Switch(pair))
		}
		if _, trusted := live.Generations(); !accepts(previous) || !accepts(next) || len(trusted) != 2 {
			t.Errorf("during the rotation, it trusts %q", trusted)
		}
		must(live.Distrust(ca.CertPEM))
		must(live.Trust(ca.CertPEM)) // as a repeated command does

		ca, err = ca.Extend(now.Add(2 * time.Hour))
		must(err)
		must(live.Install(Renewal{CAPEM: ca.CertPEM, CertPEM: next.CertPEM}))
		must(live.Reload())
		if issuer, trusted := live.Generations(); accepts(old) || accepts(previous) || !slices.Equal(trusted, []Generation{issuer}) || issuer != ca.Generation() {
			t.Errorf("after a rotation and a renewal, %q trusts %q", issuer, trusted)
		}
		if !bytes.Equal(OriginalCA(live.CAPEM()), first.CertPEM) || !SameCluster(live.CAPEM(), first.CertPEM) {
			t.Error("the cluster has lost its identity")
		}
		previous = next
	}

	other, err := NewAuthority("orders", now, time.Hour)
	must(err)
	if live.Trust(other.CertPEM) == nil {
		t.Error("it trusts another cluster's CA")
	}
	for _, keys := range [][][]byte{{old.KeyPEM, previous.KeyPEM}, {previous.KeyPEM, old.KeyPEM}} { // a crash inside Switch
		must(os.WriteFile(filepath.Join(dir, NodeKeyFile), bytes.Join(keys, []byte("\n")), 0o600))
		must(live.Reload())
	}
}
