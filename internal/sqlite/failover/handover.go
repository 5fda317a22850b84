package failover

import "time"

// Verdict says whether the owner of a claim may start its epoch.
type Verdict int

// The verdicts.
const (
	Waiting  Verdict = iota
	Safe             // the old application has stopped, or its lease has ended
	Unproven         // the old primary does not answer, and has no lease
)

// Handover judges the old primary after a claim. Every report must have been requested after the claim was stored.
type Handover struct {
	Claimed  Instant       // when the claim was stored
	Seen     Seen          // may be from before the claim
	Patience time.Duration // for a primary that seemed alive to answer
	Timeout  time.Duration // for the next sign of life from one that is stopping
	Limit    time.Duration // for all of that

	active Instant // the last sign of life, plus Timeout
	begun  bool
}

// Answered records that the old primary has seen the claim.
func (h *Handover) Answered(now Instant) { h.active = max(h.active, now+h.Timeout) }

// Step judges the latest report.
func (h *Handover) Step(r Report, now Instant) Verdict {
	// A primary that announces itself after the claim starts nothing, so it has nothing to hand over.
	if changed := h.Seen.Note(r, now); changed && h.begun && !r.Entering || r.Stopping && h.Patience > 0 {
		h.active = max(h.active, h.Seen.at+h.Timeout)
	}
	h.begun = true
	// No renewal succeeds after the claim. One that did before it wrote this heartbeat or an earlier one.
	renewed := h.Claimed
	if r.Renewal {
		renewed = min(renewed, h.Seen.at)
	}
	switch {
	case r.Fenced:
		return Safe
	case r.Stopped:
		return Unproven
	case r.Lease > 0 && now < expiry(renewed, r.Lease):
		return Waiting
	case now < min(max(h.Claimed+h.Patience, h.active), h.Claimed+h.Limit):
		return Waiting
	case r.Lease > 0:
		return Safe
	}
	return Unproven
}
