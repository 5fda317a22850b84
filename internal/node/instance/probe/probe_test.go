package probe_test

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// TestProbeFull: a server that takes no further session, not even the agent's, serves those
// that it has. That is no reason to take its place.
func TestProbeFull(t *testing.T) {
	t.Parallel()
	p := instancetest.NewPeers(t, "a")
	p.Begin("a")
	a := p.All["a"]
	a.Prober.Probe(t.Context()) // which leaves a session behind
	for {
		c, err := a.Sessions.Connect(t.Context())
		if err != nil {
			if pgsession.SQLState(err) != "53300" {
				t.Fatal(err)
			}
			break
		}
		defer session.Close(c)
	}
	if wroteAt, _ := a.Observed.LastActivity(); !wroteAt.IsZero() {
		t.Fatal("a recent write would skip the probe")
	}
	if !a.Prober.Probe(t.Context()).OK {
		t.Error("it is taken for sick")
	}
}
