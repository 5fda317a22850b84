package pool

import "time"

const (
	// firstBudget applies until a login has read the server's limits.
	firstBudget = 10
	// uncountedSize is pool_size while the agents do not say how many pools share the server.
	uncountedSize = 20
	// minFree is how many connections a pool leaves free when other sessions crowd the server.
	minFree = 5
	// maxProbes is enough to keep a large server busy with logins.
	maxProbes = 32
	// crowdedFor is how long a count of the server's sessions is believed.
	crowdedFor = 5 * time.Second
)

// budget decides how many backends a pool may have. Its methods do no I/O and read no clock.
type budget struct {
	size     int // see Options
	pools    int // see Pool.SetPools
	usable   int // max_connections, less the reserved ones; 0 if unknown
	others   int // sessions that are not this pool's
	measured time.Time
	pinned   int // backends that cannot be shared
}

// total is the limit across roles and databases. The pools share four fifths of the server equally.
// One whose share is pinned still gets a few for its other clients.
func (b *budget) total(now time.Time) int {
	if b.usable == 0 {
		return firstBudget
	}
	n := b.usable * 4 / 5
	if share := n / max(b.pools, 1); b.pinned == 0 {
		n = share
	} else {
		n = min(n, max(share, b.pinned+minFree))
	}
	if now.Sub(b.measured) < crowdedFor {
		n = min(n, b.usable-b.others-minFree)
	}
	return max(n, 1)
}

// probes is how many logins may be under way beyond the limits of a pool with so many places. The pools
// share what the budget leaves of the server, down to minFree.
func (b *budget) probes(places int, now time.Time) int {
	free := b.usable / 5
	if now.Sub(b.measured) < crowdedFor {
		free = min(free, b.usable-b.others-places)
	}
	n := min((free-minFree)/max(b.pools, 1), maxProbes)
	if size := b.perGroup(); size > 0 {
		n = min(n, size)
	}
	return max(n, 1)
}

// perGroup is the limit for one role and database, or 0 for none.
func (b *budget) perGroup() int {
	if b.size == 0 && b.pools == 0 {
		return uncountedSize
	}
	return b.size
}
