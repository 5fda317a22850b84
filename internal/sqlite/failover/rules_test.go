package failover

import (
	"testing"
	"time"
)

func TestHandover(t *testing.T) {
	const s = time.Second
	leased := Report{Stamp: "a", Lease: 5 * s, Renewal: true}
	for name, c := range map[string]struct {
		report   Report
		patience time.Duration
		want     Verdict
		at       Instant // the heartbeat "a" was seen at 10 s, and the claim stored at 14 s
	}{
		"silent since before the claim": {leased, 0, Safe, 16050 * time.Millisecond},
		"renewed before the claim":      {Report{Stamp: "b", Lease: 5 * s, Renewal: true}, 0, Safe, 20050 * time.Millisecond},
		"lease of an earlier release":   {Report{Stamp: "a", Lease: 5 * s}, 0, Safe, 20050 * time.Millisecond},
		"stopped":                       {Report{Stamp: "b", Lease: 5 * s, Stopped: true, Fenced: true}, 6 * s, Safe, 14 * s},
		"stopped without --exec":        {Report{Stamp: "b", Stopped: true}, 6 * s, Unproven, 14 * s},
		"no lease":                      {Report{Stamp: "a"}, s, Unproven, 15 * s},
		"stopping":                      {Report{Stamp: "b", Stopping: true}, s, Unproven, 20 * s},
	} {
		h := Handover{Claimed: 14 * s, Patience: c.patience, Timeout: 6 * s, Limit: time.Minute}
		h.Seen.Note(Report{Stamp: "a"}, 10*s)
		now := h.Claimed
		for h.Step(c.report, now) == Waiting {
			now += 10 * time.Millisecond
		}
		if got := h.Step(c.report, now); got != c.want || now != c.at {
			t.Errorf("%s: verdict %d at %s", name, got, now)
		}
	}
}

func TestPrimaryWithoutALeaseIsNeverReplaced(t *testing.T) {
	for _, r := range []Report{{Stamp: "a"}, {Stamp: "a", Stopped: true, Complete: true}} {
		w := Watch{Lease: MinLease}
		for now := time.Second; now < time.Hour; now += time.Second {
			w.Saw(Sighting{Writer: r}, now)
			if w.Advice(now) != Follow {
				t.Fatalf("%+v: advice %d", r, w.Advice(now))
			}
		}
	}
}

// A primary that cannot write to the bucket keeps announcing itself, and those requests may arrive late.
func TestLateAnnouncementsDoNotDelayAHandover(t *testing.T) {
	h := Handover{Timeout: 6 * time.Second, Limit: time.Minute}
	now := h.Claimed
	for h.Step(Report{Stamp: now.String(), Lease: MinLease, Renewal: true, Entering: true}, now) == Waiting {
		now += 10 * time.Millisecond
	}
	if now != expiry(h.Claimed, MinLease) {
		t.Errorf("waited %s", now)
	}
}

// The manual's takeover times rest on these. A standby that could not read the bucket cannot
// know that the primary could, and a claim right after an outage would lose the outage's commits.
func TestTimeUntilAClaim(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct{ blindFrom, blindUntil, want Instant }{
		"the standby reads the bucket throughout": {0, 0, 5 * s},
		"its reads pause for 2 s":                 {3 * s, 5 * s, 5 * s},
		"its reads stall for 5 s":                 {4500 * time.Millisecond, 9500 * time.Millisecond, 22 * s},
		"an outage of an hour":                    {s, time.Hour, time.Hour + 12500*time.Millisecond},
	} {
		w, now := Watch{Lease: MinLease}, Instant(0)
		for ; now < 2*time.Hour; now += w.Period() {
			if now >= c.blindFrom && now < c.blindUntil {
				continue
			}
			w.Saw(Sighting{Writer: Report{Stamp: "a", Lease: MinLease, Recent: true}}, now)
			if w.Advice(now) == Probe {
				w.Probed(true, now, now)
			}
			if w.Advice(now) == Claim {
				break
			}
		}
		if now != c.want {
			t.Errorf("%s: claims after %s, want %s", name, now, c.want)
		}
	}
}
