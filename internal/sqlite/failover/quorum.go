package failover

import (
	"cmp"
	"math"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// The timing of the link between a primary and its standby.
const (
	// PingPeriod is the time between two pings, and between two calls of Quorum.Tick.
	PingPeriod = 100 * time.Millisecond
	// silenceLimit is how long the standby may leave pings unanswered. It is shorter than any link lease,
	// so that a primary that reaches the bucket gives its standby up before that one can take over.
	silenceLimit = 400 * time.Millisecond
	// flushLimit is how long a standby that answers pings may flush nothing while a record waits.
	flushLimit = 1200 * time.Millisecond
	// stallLimit is longer than it takes to give a standby up, unless the bucket fails too.
	stallLimit = 3 * time.Second
)

// LinkLease is the time for which an answer of the standby lets the application run, if it may be paused.
func LinkLease(fenceAfter time.Duration) time.Duration { return fenceAfter * 14 / 100 }

// LinkExpiry is when a standby that last answered at a time may count the link lease as over.
// It allows for the guard's delay, and for the difference between the clocks' rates.
func LinkExpiry(answered Instant, lease time.Duration) Instant {
	return answered + lease + lease/100 + 400*time.Millisecond
}

// Uncovered is the sequence number of a commit that the standby cannot get.
const Uncovered = math.MaxUint64

// Quorum is the primary's side of the rule in DESIGN.md. It decides when a commit is released, what the bucket
// must say about the standby, and for how long the application may run. Judge is the other hosts' side.
//
// The zero Quorum has no standby. The bucket must say so, and a later listing must have shown no claim.
type Quorum struct {
	Lease time.Duration // of the link

	stored   replica.Standby // the last record that was followed by a listing without a claim
	possible records         // that a claimant may read: that one, and each that was sent since
	unsure   bool            // one was sent since

	bucketUntil Instant // the end of the lease that heartbeats have earned
	unprotected bool    // commits of the application may pass no gate

	session
}

// records is a set of the things that a record can say about the session's standby.
type records struct{ none, named, current bool }

// session is the stream to one commit log of one standby.
type session struct {
	standby       replica.Standby
	sent, flushed uint64  // sequence numbers
	floor         uint64  // the record from which on the log continues the bucket's data; 0 until it is sent
	answered      Instant // when the last answered ping was sent
	silent, stuck time.Duration
	broken        bool
	probed        bool          // the bucket has taken a write since the standby's last answer
	withdrawn     bool          // a record that gives the current standby up may have been stored
	held          time.Duration // for that reason
}

// Standby returns the standby of the session, or the zero value.
func (q *Quorum) Standby() replica.Standby { return q.standby }

// Stored returns what the bucket is known to say. It is not current while a later record may say otherwise.
func (q *Quorum) Stored() replica.Standby {
	s := q.stored
	s.Current = s.Current && !q.unsure && !q.GivingUp()
	return s
}

// Join begins a session, from which on commits wait. There must be none.
func (q *Quorum) Join(standby replica.Standby) {
	q.session, q.possible = session{standby: standby}, records{none: true}
}

// Append returns the sequence number of the next record.
func (q *Quorum) Append() uint64 {
	q.sent++
	return q.sent
}

// Aligned records that the log and the bucket have every released commit once the standby has flushed what was sent so far.
func (q *Quorum) Aligned() {
	q.floor = cmp.Or(q.floor, q.sent)
}

// Answered records an answer of the standby. ping is when the last ping that it has seen was sent.
func (q *Quorum) Answered(flushed uint64, ping Instant) {
	q.silent, q.probed, q.answered = 0, false, max(q.answered, ping)
	if flushed > q.flushed && flushed <= q.sent {
		q.flushed, q.stuck = flushed, 0
	}
}

// Flushed returns the last record that the standby has confirmed.
func (q *Quorum) Flushed() uint64 { return q.flushed }

// Tick counts time in ticks, so that a stall of this host is not taken for one of the standby.
func (q *Quorum) Tick() {
	q.silent += PingPeriod
	if q.flushed < q.sent {
		q.stuck += PingPeriod
	}
	if q.withdrawn {
		q.held += PingPeriod
	}
	q.endIfNeverNamed()
}

// Disconnected records that the connection has ended. The standby may resume until the session ends.
func (q *Quorum) Disconnected() {
	q.silent = max(q.silent, silenceLimit+PingPeriod)
	q.endIfNeverNamed()
}

// Break records that the session must end, whatever the standby does.
func (q *Quorum) Break() {
	q.broken = true
	q.endIfNeverNamed()
}

// Protect records whether every commit of the application passes the gate. The session's log may lack those that did not.
func (q *Quorum) Protect(protected bool) {
	if protected && q.unprotected {
		q.Break()
	}
	q.unprotected = !protected
}

// GivingUp reports whether the session is to end.
func (q *Quorum) GivingUp() bool {
	return q.standby.Log != "" && (q.broken || q.silent > silenceLimit || q.stuck > flushLimit)
}

// Steady reports whether the link alone earns the lease, and nothing suggests that this is about to end.
func (q *Quorum) Steady() bool {
	return q.Stored().Current && !q.NeedsProbe() && !q.probed && q.stuck <= flushLimit/2
}

// Stalled reports whether commits wait for a standby that neither answers nor can be given up.
func (q *Quorum) Stalled() bool {
	return q.possible.current && max(q.silent, q.stuck, q.held) > stallLimit
}

func (q *Quorum) endIfNeverNamed() {
	if q.GivingUp() && !q.possible.named && !q.possible.current {
		q.session = session{}
	}
}

// Released reports whether the commit that ends with a record of the session with this log may return.
// None does while the standby is being withdrawn: this host has flushed already, and may then lead again after a reboot.
func (q *Quorum) Released(log string, sequence uint64) bool {
	return log != q.standby.Log || sequence <= q.flushed && !q.withdrawn || q.unprotected && !q.possible.current
}

// AwaitsRecord reports whether a commit that waits now needs a new record, which a claim keeps from being confirmed.
func (q *Quorum) AwaitsRecord() bool { return q.withdrawn || q.GivingUp() }

// NeedsProbe reports whether the bucket must answer a write before Next goes on. A record that gives the standby up
// and gets no answer would hold every commit, and keep that standby from taking over.
func (q *Quorum) NeedsProbe() bool {
	mayGiveUp := q.silent > silenceLimit/2 || q.GivingUp() || q.unprotected
	return q.possible.current && mayGiveUp && !q.probed && !q.withdrawn
}

// Probed records that answer.
func (q *Quorum) Probed() { q.probed = true }

// Next returns the record that the bucket must get, if any. The caller sends it, and then lists the claims.
// It sends one at a time, each under a higher key.
func (q *Quorum) Next() (record replica.Standby, due bool) {
	if q.NeedsProbe() {
		return record, false
	}
	caughtUp := q.floor > 0 && q.flushed >= q.floor
	if caughtUp {
		record = q.standby
		record.Current = !q.unprotected && !q.GivingUp()
	}
	if !q.unsure && record == q.stored && (!q.GivingUp() || !caughtUp) {
		return record, false
	}
	q.unsure = true // an unanswered write may be stored at any time
	q.withdrawn = q.withdrawn || q.possible.current && !record.Current
	q.possible = q.possible.with(record)
	return record, true
}

func (r records) with(record replica.Standby) records {
	switch {
	case record.Current:
		r.current = true
	case record.Log != "":
		r.named = true
	default:
		r.none = true
	}
	return r
}

// Confirm records that the last result of Next is stored, and that a later listing has shown no claim.
// Every later claimant reads that record or a newer one.
func (q *Quorum) Confirm(record replica.Standby) {
	q.stored, q.unsure, q.possible = record, false, records{}.with(record)
	q.withdrawn, q.held = false, 0
	if q.GivingUp() && !record.Current {
		q.session, q.possible = session{}, records{none: true}
	}
}

// HasBucketLease reports whether the application could run without its standby.
func (q *Quorum) HasBucketLease(now Instant) bool { return q.bucketUntil == 0 || now < q.bucketUntil }

// Renewed moves the end of the lease that heartbeats have earned.
func (q *Quorum) Renewed(until Instant) { q.bucketUntil = max(q.bucketUntil, until) }

// Shortened brings it forward.
func (q *Quorum) Shortened(until Instant) { q.bucketUntil = min(q.bucketUntil, until) }

// Until returns the end of the application's lease, which is the earliest that any claimant may assume. It is 0 without a lease.
func (q *Quorum) Until() Instant {
	link := q.answered + q.Lease
	switch {
	case q.bucketUntil == 0:
		return 0
	case q.standby.Log == "":
		return q.bucketUntil
	case q.possible.current && q.possible.none:
		return min(link, q.bucketUntil)
	case q.possible.current: // that standby waits only for the link lease
		return link
	case q.possible.none:
		return q.bucketUntil
	}
	return max(link, q.bucketUntil) // the named standby waits for both, and no other host takes over
}
