package cluster

import "slices"

// This file keeps damaged pages from spreading. The agent finds them; the core decides who is
// promoted, who is the source of a clone, when a damaged standby is rebuilt, and when a damaged
// primary switches over.

// Pages is what the page check knows about one data directory.
type Pages struct {
	Of Incarnation `json:"Of"`
	// Damage names a damaged relation. It is empty if no damage is known.
	Damage string `json:"Damage,omitempty"`
	// Case identifies the damage. It is drawn when Damage is first set.
	Case uint64 `json:"Case,omitempty"`
	// Covers has the other members' cases that were known when the last complete check began.
	// That check compared every page with theirs.
	Covers []uint64 `json:"Covers,omitempty"`
	// Recurred means that the first check after a rebuild found this damage. Its cause is then
	// on the host, and another rebuild would not cure it.
	Recurred bool `json:"Recurred,omitempty"`
	// Proven means that some page is certainly wrong here, and does not merely differ from one other copy.
	Proven bool `json:"Proven,omitempty"`
}

// PagesChecked carries the page check's latest result. A stored result precedes Started.
type PagesChecked struct{ Pages Pages }

func (PagesChecked) event() {}

// SwitchedForDamage says that this node has stored that it begins a switchover for damage as the
// primary of Timeline. It is repeated at each start of the agent.
type SwitchedForDamage struct{ Timeline Timeline }

func (SwitchedForDamage) event() {}

// damagedCloneTries bounds the failed clones after which a damaged standby streams again.
const damagedCloneTries = 3

// ownPages ignores a result that concerns a former data directory.
func (m *machine) ownPages() Pages {
	if m.pgKnown && m.pages.Of != m.pg.Incarnation {
		return Pages{}
	}
	return m.pages
}

// damaged reports whether a node's latest heartbeat, however old, named a damaged page.
func (m *machine) damaged(id NodeID) bool {
	if id == m.cfg.Self {
		return m.ownPages().Damage != ""
	}
	p := m.peer(id)
	return p != nil && p.hb.Pages.Damage != ""
}

// soundSource returns a member other than except that has no known damage and passes ok. It
// prefers the primary.
func (m *machine) soundSource(except NodeID, ok func(Pages) bool) (source Member, found bool) {
	for _, n := range m.cluster.Nodes {
		hb, heard := m.latest(n.ID)
		if !heard || n.ID == except || n.Witness || hb.Pages.Damage != "" || !ok(hb.Pages) {
			continue
		}
		if hb.Member == m.cluster.Primary {
			return hb.Member, true
		}
		streams := hb.Member.Incarnation != 0 && hb.Healthy && !hb.Starting && !hb.Fetching && !hb.Broken && !hb.NotStreaming
		if !found && streams && hb.Timeline == m.cluster.Timeline && !n.Reinit && !n.Rebuild && !n.Fenced {
			source, found = hb.Member, true
		}
	}
	return source, found
}

func anyPages(Pages) bool { return true }

// coveringSource returns a member whose pages were all found sound after this node's damage.
// Only then does this data directory hold no page that the source lacks.
func (m *machine) coveringSource() (Member, bool) {
	return m.soundSource(m.cfg.Self, func(p Pages) bool {
		return slices.Contains(p.Covers, m.ownPages().Case) || m.is(RebuildFromUnchecked)
	})
}

// cloneSource returns the member to clone. A damaged primary is the source only for a node that
// has nothing to lose, and only if no other member can be.
func (m *machine) cloneSource() (Member, bool) {
	if m.damaged(m.cfg.Self) {
		if source, ok := m.coveringSource(); ok {
			return source, true
		}
	}
	if !m.damaged(m.cluster.Primary.Node) {
		return m.cluster.Primary, true
	}
	if source, ok := m.soundSource(m.cfg.Self, anyPages); ok {
		return source, true
	}
	return m.cluster.Primary, !m.pg.Exists
}

// avoidsRewind reports whether a clone should replace a rewind, which copies the primary's pages.
func (m *machine) avoidsRewind() bool {
	if !m.damaged(m.cluster.Primary.Node) {
		return false
	}
	_, ok := m.soundSource(m.cfg.Self, anyPages)
	return ok
}

// sourceFailed reports whether the standby that a running clone reads is damaged or long silent.
func (m *machine) sourceFailed() bool {
	p := m.peer(m.op.source)
	return p != nil && (m.damaged(p.id) || m.now-p.heardAt > 20*m.cfg.Timing.Suspect)
}

// rebuildsForDamage reports whether this standby should replace its damaged data directory. It
// never makes the cluster degrade, and synchronous standbys take turns by name.
func (m *machine) rebuildsForDamage() bool {
	if !m.damaged(m.cfg.Self) || m.cluster.Paused || m.cluster.Upgrade.RejectsClients() || m.follow.clones >= damagedCloneTries {
		return false
	}
	if m.ownPages().Recurred {
		return false
	}
	if m.cluster.InS(m.cluster.Primary) { // the failover is not complete
		return false
	}
	if m.cluster.InS(m.self()) {
		waits := func(s Member) bool { return s.Node < m.cfg.Self && m.toRebuild(s) }
		if m.neededForK(m.cfg.Self) || slices.ContainsFunc(m.cluster.S, waits) {
			return false
		}
	}
	_, ok := m.coveringSource()
	return ok
}

// reinitRisk says why a reinit of id could destroy the only good copy of a page, or returns "".
func (m *machine) reinitRisk(id NodeID) string {
	if _, ok := m.soundSource(id, anyPages); ok || !m.damaged(m.cluster.Primary.Node) {
		return ""
	}
	return string(id) + " may hold the only good copy of the primary's damaged pages, and no other member is sound: run `holdfast pages status` for the procedure"
}

// DamageSwitchover is the switchover that a damaged primary makes by itself. The agent carries it
// out, unless it needs a person's consent.
type DamageSwitchover struct {
	Wanted bool
	To     NodeID // empty until a standby can take over
}

func (m *machine) damageSwitchover() (d DamageSwitchover) {
	r, own := m.cluster, m.ownPages()
	if !own.Proven || r.Primary != m.self() || r.Paused || r.Upgrade.Active() || r.Rollback.Active() {
		return d
	}
	if m.hasSwitchedForDamage() && !m.is(SwitchesForDamageAgain) {
		return d
	}
	d.Wanted = true
	if m.lead.phase != leadOpen || m.hand.phase != handNone || m.sync.change != changeNone || m.op.id != 0 || m.prop.id != 0 {
		return d
	}
	for _, s := range r.S {
		if m.unfit(s.Node) != "" || m.wantedOut(s) || m.toRebuild(s) {
			continue
		}
		hb := m.peer(s.Node).hb
		checkedSince := hb.Member == s && slices.Contains(hb.Pages.Covers, own.Case) || m.is(SwitchesToUnchecked)
		if checkedSince && hb.Disk && hb.Space != SpaceReserve && hb.CannotStart == "" {
			d.To = s.Node
			break
		}
	}
	return d
}

// hasSwitchedForDamage reports whether such a switchover was tried on this timeline, or began it.
// Some damage shows only on a primary, and would otherwise send the role round the members for ever.
func (m *machine) hasSwitchedForDamage() bool {
	recent := m.cluster.Chain[max(0, len(m.cluster.Chain)-2):]
	isRecent := func(t Timeline) bool {
		return slices.ContainsFunc(recent, func(b Branch) bool { return b.Timeline == t })
	}
	return isRecent(m.switchedForDamage) || slices.ContainsFunc(m.peers, func(p peer) bool { return isRecent(p.hb.SwitchedForDamage) })
}

// flaw ranks what a member would get wrong as the primary. Damage is the worst: it loses rows for
// good, while packages and a REINDEX cure the other.
type flaw uint8

const (
	flawNone flaw = iota
	flawIncompatible
	flawDamaged
)

func flawOf(damaged, incompatible bool) flaw {
	switch {
	case damaged:
		return flawDamaged
	case incompatible:
		return flawIncompatible
	}
	return flawNone
}

func (r Report) flaw() flaw    { return flawOf(r.Damaged, r.Incompatible) }
func (h Heartbeat) flaw() flaw { return flawOf(h.Pages.Damage != "", h.Incompatible) }

// preferSound has the soundest standby fetch the WAL that only a flawed one holds. It waits for a
// bounded time; then the flawed one is promoted, because it has every acknowledged commit.
func (m *machine) preferSound(c choice) (_ choice, wait bool) {
	if c.verdict != name || c.adopted != 0 || m.now-m.elect.since > m.cfg.Timing.Veto {
		return c, false
	}
	holders := m.place(m.elect.reports, c.chain)
	holderOf := func(x Member) int {
		return slices.IndexFunc(holders, func(h holder) bool { return h.Member == x })
	}
	chosen := holders[holderOf(c.member)]
	best := chosen
	for _, h := range holders {
		if h.flaw() < best.flaw() && m.counts(h.Member) && h.couldCatchUp() && h.pos.LSN < c.fork {
			best = h
		}
	}
	if best.Member != chosen.Member {
		c.verdict, c.member, c.holder, c.until = catchUp, best.Member, chosen.Member.Node, c.fork
		return c, false
	}
	return c, slices.ContainsFunc(m.cluster.S, func(s Member) bool {
		hb, heard := m.latest(s.Node)
		return heard && hb.Member == s && hb.Qualified && hb.flaw() < chosen.flaw() && holderOf(s) < 0
	})
}
