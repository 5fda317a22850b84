package failover

import (
	"slices"
	"time"
)

// Answer is a host's reply to a request for a promise.
type Answer int

// The answers.
const (
	Refused    Answer = iota
	Promised          // see Promiser
	TakingOver        // no promise: the host reaches the bucket, and is about to replace the primary
)

// Promiser is a host's side of the promises that keep a primary's lease alive without the bucket.
// A promise says: I will not start an application for one lease from now.
type Promiser struct {
	// Last is the time of the last promise. A new process must assume that its predecessor has just given one.
	Last Instant

	claims int    // that are not settled
	floor  uint64 // older epochs get no promise
}

// Promise reports whether the host promises the primary of epoch.
func (p *Promiser) Promise(epoch uint64, now Instant) bool {
	if p.claims > 0 || epoch < p.floor {
		return false
	}
	p.Last = now
	return true
}

// Withhold stops the promises. It must come before a claim.
func (p *Promiser) Withhold() { p.claims++ }

// Settle ends a Withhold.
func (p *Promiser) Settle() { p.claims-- }

// Started records that an epoch has started.
func (p *Promiser) Started(epoch uint64) { p.floor = max(p.floor, epoch) }

// Roster is the primary's side. A roster in the bucket names the only hosts that may replace the
// primary, or is empty. The zero Roster extends nothing.
type Roster struct {
	promised  map[string]Instant // when each host's last promise was requested
	declined  map[string]Instant // and its last TakingOver
	required  []string           // the hosts of the confirmed roster and of every later one
	confirmed []string
	usable    bool    // no claimant can read an empty roster
	granted   Instant // the start of the last extension
}

// Promised records a promise that was requested at asked. If every host that may replace
// the primary has promised, it returns the time from which the lease runs anew.
func (r *Roster) Promised(host string, asked Instant) (from Instant, ok bool) {
	if r.promised == nil {
		r.promised = map[string]Instant{}
	}
	r.promised[host] = max(r.promised[host], asked)
	if !r.usable {
		return 0, false
	}
	from = asked
	for _, member := range r.required {
		if r.declined[member] > r.promised[member] {
			return 0, false
		}
		from = min(from, r.promised[member])
	}
	r.granted = max(r.granted, from)
	return from, true
}

// Declined records a TakingOver that was requested at asked. It reports whether earlier promises are
// void, which they stay until the host promises again.
func (r *Roster) Declined(host string, asked Instant) bool {
	if !slices.Contains(r.required, host) || asked <= r.promised[host] {
		return false
	}
	if r.declined == nil {
		r.declined = map[string]Instant{}
	}
	r.declined[host] = max(r.declined[host], asked)
	return true
}

// Wanted returns the hosts that have promised lately. One that is new must have promised
// since the last extension: its own promise is all that it will wait for.
func (r *Roster) Wanted(now Instant, lease time.Duration) (hosts []string) {
	for host, at := range r.promised {
		if now-at > 2*lease {
			delete(r.promised, host)
		} else if at >= r.granted || slices.Contains(r.required, host) && r.usable {
			hosts = append(hosts, host)
		}
	}
	slices.Sort(hosts)
	return hosts
}

// Forget keeps a host that has stopped out of the next roster. Its promise is required until that one is confirmed.
func (r *Roster) Forget(host string) { delete(r.promised, host) }

// Announce must come before hosts are written as the newest roster.
func (r *Roster) Announce(hosts []string) {
	r.required = slices.Compact(slices.Sorted(slices.Values(slices.Concat(r.required, hosts))))
	r.usable = r.usable && len(hosts) > 0
}

// Confirm records that hosts were written, and that a later listing showed no claim.
func (r *Roster) Confirm(hosts []string) {
	r.required, r.confirmed, r.usable = hosts, hosts, len(hosts) > 0
}

// Members returns the last confirmed roster.
func (r *Roster) Members() []string { return r.confirmed }

// Reset must come before the first heartbeat of another epoch.
func (r *Roster) Reset() { r.Confirm(nil) }

// Standing is what the roster that a claimant reads after its claim means for it.
// promised is the time of its own last promise, and read is when it had read the roster.
func Standing(roster []string, self, primary string, promised, read Instant) (since Instant, excluded bool) {
	switch {
	case len(roster) == 0, self != "" && self == primary: // promises were used until it was written, or until the reboot
		return read, false
	case slices.Contains(roster, self):
		return promised, false
	}
	return read, true
}
