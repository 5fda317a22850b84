package cluster

import (
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

type verdict uint8

const (
	tooFew  verdict = iota // not enough recruits
	name                   // member may be promoted
	rename                 // the last named primary may go on
	catchUp                // member would do, once it has fetched from holder
	blocked                // enough recruits, but none may be promoted
)

type choice struct {
	verdict verdict
	member  Member
	fork    LSN
	chain   []Branch // up to the branch that the new timeline leaves
	adopted Timeline // the self-promoted timeline at the end of chain, or 0
	holder  NodeID
	until   LSN
	why     string
	counted int
	need    int
}

// holder is one report, placed on the cluster state's chain.
type holder struct {
	Report
	pos      Position
	common   int
	diverged bool
	lost     bool // amnesiac
}

// place puts the reports on the chain and finds those whose owners hold less
// than somebody saw of them.
func (m *machine) place(reports []Report, chain []Branch) []holder {
	var out []holder
	for _, r := range reports {
		h := holder{Report: r}
		h.pos, h.common, h.diverged = r.locate(chain)
		if m.is(ChoiceByReplay) {
			h.pos, h.common, h.diverged = Locate(chain, r.History, r.Replayed)
		}
		if m.is(DamagedPromoted) && r.Damaged {
			h.Damaged, h.Unwanted = false, false
		}
		if m.is(IncompatiblePromoted) {
			h.Incompatible = false
		}
		if m.is(ChoiceByPromise) {
			h.pos.Epoch = r.Promised
		}
		if m.is(ChoiceByControlFile) {
			for _, b := range chain {
				if b.Timeline == r.ControlTimeline {
					h.pos.Epoch = b.Epoch
				}
			}
		}
		was := sighting(m.seen, r.Member)
		for _, o := range reports {
			if s := sighting(o.Seen, r.Member); was.Timeline < s.Timeline && !m.unallocated(s) || was.Timeline == s.Timeline && was.LSN < s.LSN {
				was = s
			}
		}
		history, end := receivedWAL(r.History, r.End, r.SelfPromoted)
		tl := lastTimeline(history)
		h.lost = (tl < was.Timeline || tl == was.Timeline && end < was.LSN) && !m.is(AmnesiacCounted)
		if r.Member == m.cluster.Primary && outrun(m.seen, m.cluster.Timeline, tl, end) && !m.is(AmnesiacLeads) {
			h.lost = true // others got from it what it no longer has
		}
		out = append(out, h)
	}
	return out
}

// held is the chain without the branches at its end that no report holds anything
// of: their primary was named, and never confirmed by any of S that answers. With a
// quorum of reports nothing was acknowledged there, and nobody has to fit them.
func (m *machine) held(reports []Report) []Branch {
	n := m.throughLastRollback(m.cluster.Chain)
	for _, r := range reports {
		_, common, _ := r.locate(m.cluster.Chain)
		n = max(n, common)
	}
	return m.cluster.Chain[:n]
}

// outrun says whether somebody holds more of timeline tl than its primary, whose
// WAL ends at end of timeline last. All of tl came from that primary.
func outrun(seen []Sighting, tl, last Timeline, end LSN) bool {
	return slices.ContainsFunc(seen, func(s Sighting) bool { return s.Timeline == tl && (last != tl || s.LSN > end) })
}

// counts says whether a report is of a member of S.
func (m *machine) counts(x Member) bool {
	if m.is(IncarnationIgnored) {
		return slices.ContainsFunc(m.cluster.S, func(s Member) bool { return s.Node == x.Node })
	}
	return m.cluster.InS(x)
}

// choose decides what the reports of the present election allow.
func (m *machine) choose(reports []Report, hint NodeID) choice {
	all := m.place(reports, m.cluster.Chain)
	c := choice{why: "too few synchronous standbys are available for a safe promotion"}
	need, possible := m.cluster.Quorum()
	c.need = need
	if m.is(QuorumOffByOne) {
		c.need = max(1, c.need-1)
	}
	var lost []string
	var amnesiacs []Member
	for _, h := range all {
		switch {
		case !m.counts(h.Member):
		case h.lost:
			m.mark(MarkAmnesiac)
			lost, amnesiacs = append(lost, string(h.Member.Node)), append(amnesiacs, h.Member)
		case h.common > 0:
			c.counted++
		}
	}
	if len(amnesiacs) > 0 {
		m.amnesiacs, m.amnesiaAt = amnesiacs, m.now
	}
	m.alarmf(alarm.Amnesiac, len(lost) > 0, "lost flushed WAL (disk ignores fsync, or a snapshot was restored): ", strings.Join(lost, ", "))
	if r, ok := m.mayRename(all, hint); ok {
		c.verdict, c.member = rename, r
		return c
	}
	if !possible || c.counted < c.need {
		return c
	}
	if m.is(WaitsForWiped) && slices.ContainsFunc(m.cluster.S, m.wiped) {
		return c
	}
	chain := m.held(reports)
	members := slices.DeleteFunc(m.place(reports, chain), func(h holder) bool { return !m.counts(h.Member) })
	return m.best(c, chain, members, hint)
}

// wiped is what WaitsForWiped asks: whether a member's node is known to have another directory, or none.
func (m *machine) wiped(x Member) bool {
	hb, heard := m.latest(x.Node)
	return heard && !hb.Unpolled && hb.Member != x
}

// mayRename says whether the last named primary is back with all that it
// acknowledged, in the same incarnation: then it may simply go on.
func (m *machine) mayRename(all []holder, hint NodeID) (Member, bool) {
	for _, h := range all {
		if h.Member != m.cluster.Primary || h.lost || h.common == 0 || h.diverged {
			continue
		}
		if !h.Able && (!h.Present || m.now-m.elect.since < m.cfg.Timing.Retry) {
			continue
		}
		if hint != "" && m.now-m.elect.since < m.cfg.Timing.Handover {
			continue
		}
		for _, o := range all {
			if h.pos.Less(o.pos) {
				return Member{}, false // it lost WAL that others got from it
			}
		}
		return h.Member, true
	}
	return Member{}, false
}

// best picks among the counted members of S. What anybody of S holds, counted
// or not, the new primary must be able to replay.
func (m *machine) best(c choice, chain []Branch, members []holder, hint NodeID) choice {
	var top holder
	for _, h := range members {
		if m.is(HolderIgnored) && (!h.Qualified || h.Replayable < h.End) {
			continue
		}
		if top.Member.Node == "" || top.pos.Less(h.pos) {
			top = h
		}
	}
	var best holder
	for _, h := range members {
		if h.lost || !h.Qualified || h.diverged || h.common == 0 || h.Replayable < h.pos.LSN {
			continue
		}
		if h.pos.Less(top.pos) && !m.is(PriorityFirst) {
			continue
		}
		if best.Member.Node == "" || better(h, best, hint) {
			best = h
		}
	}
	if best.Member.Node != "" {
		c.verdict, c.member, c.fork, c.chain = name, best.Member, best.pos.LSN, chain[:best.common]
		if m.is(ChoiceByReplay) {
			c.fork = best.End
		}
		return c
	}
	if c, ok := m.chooseSelfPromoted(c, chain, members, top.pos); ok {
		return c
	}
	for _, h := range members { // somebody who could replay it, if it had it
		if h.couldCatchUp() {
			c.verdict, c.member, c.holder, c.until = catchUp, h.Member, top.Member.Node, top.pos.LSN
			c.why = "the best candidate lacks WAL that " + string(top.Member.Node) + " has"
			return c
		}
	}
	c.verdict, c.why = blocked, "no candidate can replay all the WAL that the standbys received"
	return c
}

// couldCatchUp reports whether the member could be promoted once it has fetched the WAL that it lacks.
func (h holder) couldCatchUp() bool {
	return h.Qualified && !h.lost && !h.diverged && h.common > 0 && h.Replayable >= h.End
}

// backlog says whether replay lies far behind: a promotion would wait for it, while the
// other one needs it only to follow.
func (h holder) backlog() bool { return h.End > h.Replayed+64<<20 }

// better breaks ties among candidates that hold the same.
func better(a, b holder, hint NodeID) bool {
	switch {
	case a.flaw() != b.flaw():
		return a.flaw() < b.flaw()
	case (a.Member.Node == hint) != (b.Member.Node == hint):
		return a.Member.Node == hint
	case a.Unwanted != b.Unwanted:
		return b.Unwanted
	case a.Headroom != b.Headroom:
		return a.Headroom
	case a.backlog() != b.backlog():
		return b.backlog()
	case a.Priority != b.Priority:
		return a.Priority > b.Priority
	case a.Replayed != b.Replayed: // the other's replay may hang
		return a.Replayed > b.Replayed
	}
	return compareMembers(a.Member, b.Member) < 0
}
