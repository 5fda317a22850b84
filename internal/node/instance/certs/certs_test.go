package certs

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
)

// A credential outlasts the agent that issued it, and is worth nothing on another node.
func TestCredentialIsValidForOneNode(t *testing.T) {
	load := func(stateDir string) *CA {
		ca := &CA{Env: pgenv.New(t.Context(), pgenv.Config{Cluster: "orders", Self: "a", StateDir: stateDir}, pgenv.User{}, nil)}
		if err := ca.Load(); err != nil {
			t.Fatal(err)
		}
		return ca
	}
	stateDir := t.TempDir()
	cred, err := load(stateDir).IssueClient("b")
	if err != nil {
		t.Fatal(err)
	}
	chain, err := pki.ParseCertificates(cred.CertPEM)
	if err != nil {
		t.Fatal(err)
	}
	if !load(stateDir).current.Load().issuer.Signed(chain[0]) {
		t.Error("the next agent has another CA")
	}
	if load(t.TempDir()).current.Load().issuer.Signed(chain[0]) {
		t.Error("another node accepts the credential")
	}
}
