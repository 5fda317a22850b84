package notify

import (
	"slices"
	"time"
)

// This file decides which host sends a message that is due on several.

// turn is the time in which a host sees the record of the one before it.
const turn = Interval * 3 / 2

// Pending is a message that is due on a host, and that it has not delivered yet.
type Pending struct {
	To     Receiver `json:"to"`
	Key    string   `json:"key"`
	Waited bool     `json:"waited,omitempty"` // it was due before the last observation too, so the next one may send it
}

// pending leaves out the ping, whose duplicates do no harm.
func (t *tracker) pending() (all []Pending) {
	for k, since := range t.dueSince {
		if k.to.Channel != ByPing {
			all = append(all, Pending{To: k.to, Key: k.key, Waited: since.Before(t.now)})
		}
	}
	return all
}

// hasTurn reports whether this host may send a message that is due. Each host counts from its own
// first sighting, so their turns can coincide. No other host can hold a message back for long.
func (t *tracker) hasTurn(k recordKey) bool {
	wait := t.rank(k.to) * turn
	if len(pendingOn(t.seen.Before, k)) > 0 {
		wait = 2*wait + Interval/2
	}
	if slices.ContainsFunc(pendingOn(t.seen.After, k), func(p Pending) bool { return p.Waited }) {
		wait = max(wait, Interval/2) // that host may be sending now, and otherwise learns that this one will
	}
	return t.now.Sub(t.dueSince[k]) >= wait
}

// pendingOn returns a message's entries on the hosts that are not known to fail at its receiver.
func pendingOn(hosts []Report, k recordKey) (all []Pending) {
	for _, h := range hosts {
		failing := slices.ContainsFunc(h.Failures, func(f Failure) bool { return f.Receiver == k.to })
		i := slices.IndexFunc(h.Pending, func(p Pending) bool { return p.To == k.to && p.Key == k.key })
		if i >= 0 && !failing {
			all = append(all, h.Pending[i])
		}
	}
	return all
}

// rank counts the hosts whose turn with a receiver comes first.
func (t *tracker) rank(to Receiver) (n time.Duration) {
	for _, peer := range t.seen.Before {
		if slices.Contains(peer.Receivers, to) {
			n++
		}
	}
	return n
}

// retryAt returns when to try again. After the first attempts each host has its own third of
// retryEvery, so that they do not all deliver at once when the receiver is back.
func (t *tracker) retryAt(to Receiver, attempts int, now time.Time) time.Time {
	if attempts < 3 {
		return now
	}
	at := now.Truncate(retryEvery).Add(t.rank(to)*retryEvery/3 - Interval/2)
	for !at.After(now) {
		at = at.Add(retryEvery)
	}
	return at
}
