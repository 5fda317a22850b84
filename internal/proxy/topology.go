package proxy

import (
	"cmp"
	"errors"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

// topology is what the agents have said so far. Its methods do no I/O and read no clock.
type topology struct {
	term     protocol.Term // the highest ever seen
	members  cluster.Membership
	resolved map[string]string
	trusting map[string]bool // see protocol.Update.TrustsLocal
	refusing map[string]bool // members that would refuse a new session; see protocol.Update.Full and Rejects

	// These belong to term.
	primary    string
	open       bool
	drain      uint64
	lag        map[string]int64
	streaming  []string
	replayed   map[string]uint64
	stalls     map[string]stall
	roots      []byte
	rejects    string // see protocol.Update.Rejects
	writesFail string // see protocol.Update.WritesFail
	full       bool
}

var errNotMember = errors.New("its certificate is not that of a current member")

// staleError rejects an update from an earlier term.
type staleError struct{ got, have protocol.Term }

func (e staleError) Error() string {
	return fmt.Sprintf("it reports epoch %d, but this proxy has seen epoch %d", e.got.Epoch, e.have.Epoch)
}

// admits reports whether an agent may be believed. One that the proxy has not heard of must bring a
// newer membership that lists it.
func (t *topology) admits(from cluster.Identity, offered cluster.Membership) bool {
	if slices.Contains(t.members.Removed, from) {
		return false
	}
	return t.members.Admits(from) || offered.Admits(from) && !t.members.After(offered)
}

// apply returns the topology after an agent's update. It never returns to a lower term.
func (t topology) apply(from cluster.Identity, u protocol.Update) (topology, error) {
	if !t.admits(from, u.Members) {
		return t, errNotMember
	}
	if u.Term == (protocol.Term{}) {
		return t, nil
	}
	if t.term.After(u.Term) {
		return t, staleError{u.Term, t.term}
	}
	if u.Term.After(t.term) {
		t = topology{term: u.Term, members: t.members, resolved: t.resolved, trusting: t.trusting, refusing: t.refusing}
	}
	t.primary = cmp.Or(t.primary, u.Primary)
	isPrimary := string(from.Name) == t.primary
	// Until the first join or leave, each agent sends its own node.yaml, and these may differ.
	if u.Members.After(t.members) || len(t.members.Hosts) == 0 || isPrimary && !t.members.After(u.Members) {
		t.members = u.Members
	}
	if isPrimary || !t.open {
		t.resolved = u.Resolved
	}
	t.trusting, t.refusing = with(t.trusting, string(from.Name), u.TrustsLocal), with(t.refusing, string(from.Name), u.Full || u.Rejects != "")
	if isPrimary {
		t.open, t.drain, t.lag, t.streaming, t.roots, t.rejects = u.Open, u.Drain, u.ReplayLag, u.Streaming, u.ServerRoots, u.Rejects
		t.replayed, t.writesFail, t.full = u.Replayed, u.WritesFail, u.Full
	}
	return t, nil
}

// with does not change set, which earlier topologies share.
func with(set map[string]bool, node string, on bool) map[string]bool {
	if set[node] != on {
		set = maps.Collect(maps.All(set))
		set[node] = on
	}
	return set
}

// stale reports whether a node's readers may be missing more than maxLag of what the primary accepts.
// An unknown lag counts, and so does any lag of a standby that has stopped streaming or replaying.
func (t *topology) stale(node string, maxLag int64) bool {
	lag, known := t.lag[node]
	return t.open && node != t.primary && (!known || lag > maxLag || t.stalled(node) || lag > 0 && !slices.Contains(t.streaming, node))
}

// stallChecks is how many checks in a row must find a standby behind, and at the same LSN.
const stallChecks = 5

// stall is how far a standby had replayed at the last check, and for how many checks it has been behind there.
type stall struct {
	replayed uint64
	checks   int
}

// checked returns the topology after one of the periodic looks at the standbys' replay.
func (t topology) checked() topology {
	next := map[string]stall{}
	for node, replayed := range t.replayed {
		if last := t.stalls[node]; t.lag[node] > 0 && replayed == last.replayed {
			next[node] = stall{replayed, last.checks + 1}
		} else {
			next[node] = stall{replayed: replayed}
		}
	}
	t.stalls = next
	return t
}

// stalled reports whether a standby is behind and replays nothing, however little WAL that is.
func (t *topology) stalled(node string) bool { return t.stalls[node].checks >= stallChecks }

// lost returns the topology without what only a connected agent can vouch for. The primary stays
// open: its Postgres outlives the agent, and cannot acknowledge a commit once it is deposed.
func (t topology) lost(node string) topology {
	if node == t.primary {
		t.drain, t.lag, t.streaming = 0, nil, nil
	}
	return t
}

// writable reports whether new connections may go to the primary.
func (t *topology) writable() bool { return t.open && t.drain == 0 }

// resolve returns where to dial one of a member's addresses.
func (t *topology) resolve(address string) string { return cmp.Or(t.resolved[address], address) }

// postgres returns the address of a member's Postgres, or "".
func (t *topology) postgres(node string) string {
	h, _ := t.members.Host(cluster.NodeID(node))
	return t.resolve(h.Postgres)
}

// standby chooses the node for the read port, or returns "". It stays with current while that is
// fit. Otherwise read replicas come first, and seed spreads different proxies over the candidates.
func (t *topology) standby(current, seed string, maxLag int64, avoid func(node string) bool) string {
	var best string
	var bestScore uint64
	for _, h := range t.members.Hosts {
		node := string(h.Name)
		if lag, known := t.lag[node]; !known || lag > maxLag || t.stalled(node) || !slices.Contains(t.streaming, node) || avoid(node) {
			continue
		}
		if node == current {
			return node
		}
		hash := fnv.New32a()
		_, _ = hash.Write([]byte(node + seed))
		score := 1 + uint64(hash.Sum32())
		if h.Reader {
			score += 1 << 33
		}
		if score > bestScore {
			best, bestScore = node, score
		}
	}
	return best
}
