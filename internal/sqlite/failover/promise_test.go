package failover

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// Whichever roster a claimant can read, it waits for at least as long as promises have extended the lease.
func TestPromisesNeverOutlastAClaimant(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var r Roster
		var now, from Instant
		var pending []string
		hosts, last := []string{"a", "b", "c"}, map[string]Instant{}
		type written struct {
			hosts []string
			at    Instant
		}
		visible := []written{{}} // the confirmed roster, and the later ones
		t.Repeat(map[string]func(*rapid.T){
			"wait": func(t *rapid.T) { now += time.Duration(rapid.IntRange(1, 12).Draw(t, "seconds")) * time.Second },
			"promise": func(t *rapid.T) {
				host := rapid.SampledFrom(hosts).Draw(t, "host")
				last[host] = now
				if at, ok := r.Promised(host, now-time.Duration(rapid.IntRange(0, 2).Draw(t, "delay"))*time.Second); ok {
					from = max(from, at)
				}
			},
			"announce": func(*rapid.T) {
				pending = append([]string{}, r.Wanted(now, MinLease)...)
				r.Announce(pending)
				visible = append(visible, written{pending, now})
			},
			"confirm": func(*rapid.T) {
				if pending != nil {
					r.Confirm(pending)
					visible, pending = visible[len(visible)-1:], nil
				}
			},
			"": func(t *rapid.T) {
				for _, roster := range visible {
					for _, host := range hosts {
						if since, excluded := Standing(roster.hosts, host, "primary", last[host], roster.at); !excluded && since < from {
							t.Fatalf("%s reads %q and waits from %s, but the lease runs from %s", host, roster.hosts, since, from)
						}
					}
				}
			},
		})
	})
}

func TestTakeoverVoidsPromisesUntilTheNextOne(t *testing.T) {
	var r Roster
	r.Confirm([]string{"a", "b"})
	r.Promised("a", 2)
	if r.Declined("a", 1) || r.Declined("stranger", 3) || !r.Declined("a", 3) {
		t.Error("only the latest answer of a host on the roster may count")
	}
	if _, ok := r.Promised("b", 4); ok {
		t.Error("another host's promise extends the lease")
	}
	if from, ok := r.Promised("a", 5); !ok || from != 4 {
		t.Errorf("after a new promise: from %d, %t", from, ok)
	}
}

func TestClaimantPromisesNothing(t *testing.T) {
	var p Promiser
	answers := []bool{p.Promise(1, 1)}
	p.Withhold()
	answers = append(answers, p.Promise(1, 2))
	p.Settle()
	answers = append(answers, p.Promise(1, 3))
	p.Started(2)
	if answers = append(answers, p.Promise(1, 4)); !slices.Equal(answers, []bool{true, false, true, false}) || p.Last != 3 {
		t.Errorf("answers %v, last promise at %d", answers, p.Last)
	}
}

func TestHandoverWaitsForPromises(t *testing.T) {
	for excluded, want := range map[bool]Verdict{false: Safe, true: Unproven} {
		h, r := Handover{Claimed: 14 * time.Second, Promised: 13 * time.Second, Excluded: excluded}, Report{Stamp: "a", Lease: MinLease, Renewal: true}
		h.Seen.Note(r, time.Second)
		if end := expiry(h.Promised, MinLease); h.Step(r, end-1) != Waiting || h.Step(r, end) != want {
			t.Errorf("excluded %t: no verdict %d at %s", excluded, want, end)
		}
	}
}
