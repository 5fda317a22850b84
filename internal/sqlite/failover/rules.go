// Package failover decides when a SQLite primary must stop and when a standby may replace it.
// Only keeper.go and observer.go use a clock and the bucket. The other files are
// pure. ../DESIGN.md has the argument for their safety.
package failover

import (
	"cmp"
	"slices"
	"time"
)

// Instant is a reading of one host's monotonic clock. Instants of two hosts are never compared.
type Instant = time.Duration

// MinLease is the shortest lease, and the default of automatic failover.
const MinLease = 5 * time.Second

// LoneSilence is how long a host waits for a heartbeat before it replaces a lone one, which holds no lease.
// It outlasts a stall of a minute, and the heartbeats around that.
const LoneSilence = 70 * time.Second

// never is the end of a lone host's lease.
const never Instant = 1 << 62

// maxStretched bounds what a slow bucket makes of the default lease.
const maxStretched = 8 * MinLease

// Stretch returns the default lease for a bucket in which a write and a listing together take roundTrip.
func Stretch(roundTrip time.Duration) time.Duration {
	lease := MinLease
	for lease < maxStretched && roundTrip > lease/3 {
		lease *= 2
	}
	return lease
}

// slowestRequest is the longest that a request of a renewal may take in a bucket that still works.
const slowestRequest = maxStretched / 4

// Speed tells a slow bucket from a stall, which delays only the renewals that overlap.
type Speed struct {
	last  time.Duration    // of the latest renewal
	took  [8]time.Duration // of the latest ones that did not overlap
	ended Instant
}

// Note records a renewal that has succeeded.
func (s *Speed) Note(began, ended Instant) {
	s.last = ended - began
	if began >= s.ended {
		copy(s.took[1:], s.took[:])
		s.took[0], s.ended = s.last, ended
	}
}

// Lease returns the default lease for the quickest of those renewals.
func (s *Speed) Lease() time.Duration { return Stretch(slices.Min(s.took[:])) }

// RenewalPeriod lets a lease survive two requests that are never answered.
func RenewalPeriod(lease time.Duration) time.Duration { return lease / 4 }

// RequestLimit is how long a request that concerns the lease may take.
func RequestLimit(lease time.Duration) time.Duration { return lease / 3 }

// expiry is when another host may count a lease as over. It allows a second for
// killing the application, and 1% for the difference between the clocks' rates.
func expiry(renewed Instant, lease time.Duration) Instant {
	return renewed + lease + lease/100 + time.Second
}

// Report is what a heartbeat says about an epoch's application.
type Report struct {
	Epoch uint64
	Stamp string        // differs between any two heartbeats
	Lease time.Duration // 0 if the application runs without one
	Usual time.Duration // the lease that a lone primary would take; Lease is then LoneSilence
	Rest  time.Duration // until the next heartbeat of a steady primary

	Renewal  bool // only heartbeats renew the lease; before, any listing without a claim did
	Recent   bool // by the time of day, which may be wrong and never decides safety
	Entering bool // the application has not started yet, or is paused
	Stopping bool
	Stopped  bool // holdfast has ended
	Fenced   bool // and has stopped the application, or never started one
	Complete bool // and has uploaded every commit, and left no file in which more can follow
	Resigned bool // or could not, and leaves the role to a standby
}

// pace is the lease from which the renewals take their timing.
func (r Report) pace() time.Duration { return cmp.Or(r.Usual, r.Lease) }

// Seen remembers when a heartbeat was first read. It was written before then.
type Seen struct {
	epoch uint64
	stamp string
	at    Instant
}

// Note records a report that has been read by now, and reports whether it is new.
func (s *Seen) Note(r Report, now Instant) bool {
	if s.epoch == r.Epoch && s.stamp == r.Stamp {
		return false
	}
	*s = Seen{r.Epoch, r.Stamp, now}
	return true
}
