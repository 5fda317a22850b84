package probe

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

func TestCommitProof(t *testing.T) {
	var p commitProof
	now := time.Now()
	for i, step := range []struct {
		after              time.Duration
		healthy, committed bool
		want               api.Unproven
	}{
		{0, true, false, api.ProbesRefused},
		{time.Second, true, true, ""},
		{time.Second, false, false, ""},
		{commitProofAge, false, true, api.ProbesFail}, // an old session commits, but logins hang
		{time.Second, true, false, api.ProbesRefused},
		{time.Second, true, true, ""},
	} {
		now = now.Add(step.after)
		p.record(step.healthy, step.committed, now)
		if got := p.missing(time.Time{}, now); got != step.want {
			t.Errorf("step %d: got %q, want %q", i, got, step.want)
		}
	}
	if now = now.Add(time.Hour); p.missing(now, now) != "" {
		t.Error("a new primary's first commit is no proof")
	}
}
