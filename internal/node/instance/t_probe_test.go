package instance

import (
	"testing"
)

// TestProbeFull: a server that takes no further session, not even the agent's, serves those
// that it has. That is no reason to take its place.
func TestProbeFull(t *testing.T) {
	t.Parallel()
	p := newPeers(t, "a")
	p.begin("a")
	a := p.all["a"]
	a.prober.Probe(t.Context()) // which leaves a session behind
	for {
		c, err := a.sessions.connect(t.Context())
		if err != nil {
			if sqlState(err) != "53300" {
				t.Fatal(err)
			}
			break
		}
		defer closeConn(c)
	}
	if wroteAt, _ := a.observed.lastActivity(); !wroteAt.IsZero() {
		t.Fatal("a recent write would skip the probe")
	}
	if !a.prober.Probe(t.Context()).OK {
		t.Error("it is taken for sick")
	}
}
