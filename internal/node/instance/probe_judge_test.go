package instance

import (
	"testing"
	"time"
)

func TestProbeJudge(t *testing.T) {
	const never = 100
	for _, c := range []struct {
		name           string
		patience, took time.Duration
		outcome        probeOutcome
		excused        int // failed probes in a row
	}{
		{"I/O error", time.Minute, time.Millisecond, probeOutcome{walAdvanced: true, accepting: true}, 0},
		{"hung disk", 0, probeTimeout, probeOutcome{accepting: true}, 0},
		{"hung disk, patient", 4500 * time.Millisecond, probeTimeout, probeOutcome{accepting: true}, 5},
		{"slow disk", 0, probeTimeout, probeOutcome{walAdvanced: true}, never},
		{"frozen postmaster", 0, loginTimeout, probeOutcome{walAdvanced: true}, 0},
		{"slow logins", 0, loginTimeout, probeOutcome{walAdvanced: true, accepting: true}, 9},
	} {
		judge, p := probeJudge{patience: c.patience}, c.outcome
		p.ended = time.Now()
		for round := range 2 {
			excused := 0
			for ; excused < never; excused++ {
				if p.began, p.ended = p.ended, p.ended.Add(c.took); !judge.healthy(p) {
					break
				}
			}
			if excused != c.excused || !judge.healthy(probeOutcome{ok: true}) {
				t.Errorf("%s, round %d: %d failures excused, want %d", c.name, round, excused, c.excused)
			}
		}
	}
}
