package probe

import (
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

// commitProofAge is how long a commit counts as proof that the next one would succeed.
const commitProofAge = 10 * time.Second

// commitProof remembers the last commit that the prober saw.
type commitProof struct {
	mu      sync.Mutex
	at      time.Time
	failing bool
}

// record takes the judgement of a probe, and whether anything was committed during it.
func (p *commitProof) record(healthy, committed bool, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.failing = !healthy
	if healthy && committed {
		p.at = now
	}
}

// missing also takes the time of the last commit that was no probe.
func (p *commitProof) missing(wroteAt, now time.Time) api.Unproven {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case min(now.Sub(p.at), now.Sub(wroteAt)) < commitProofAge:
		return ""
	case p.failing:
		return api.ProbesFail
	}
	return api.ProbesRefused
}

// Unproven is meaningful only on a primary that admits clients.
func (pb *Prober) Unproven() api.Unproven {
	wroteAt, _ := pb.observed.LastActivity()
	return pb.proof.missing(wroteAt, time.Now())
}
