package cluster

import (
	"fmt"
	"slices"
)

// A forced failover or a recovery first replays the archived WAL that continues the candidate's.
// This file has what a person is told about that, and the election's part. Package change decides
// which WAL it is.

// ArchiveOffer is what one member could take from the archive. The zero value means that the cluster has none.
type ArchiveOffer struct {
	Member Member   `json:"member"`
	For    Timeline `json:"for"`         // the cluster's timeline, as the member knew it
	To     Point    `json:"to,omitzero"` // the end of its WAL after the replay; zero if there is nothing to replay
	// Problem says why the archive may have commits that the replay would not bring.
	Problem string `json:"problem,omitempty"`
}

// AllowUnreplayedFlag is the consent to go on without commits that the archive may have.
const AllowUnreplayedFlag = "--allow-unreplayed-archive"

// Check refuses to go on without a complete replay, unless a person has allowed that.
func (o ArchiveOffer) Check(allowUnreplayed bool) error {
	if o.Problem == "" || allowUnreplayed {
		return nil
	}
	return fmt.Errorf("the archive may have commits that %s cannot replay: %s. To go on without them, add %s", o.Member.Node, o.Problem, AllowUnreplayedFlag)
}

// WorthTrying reports whether to replay. An archive that had nothing more may have grown since.
func (o ArchiveOffer) WorthTrying() bool {
	return o.Member.Node != "" && (o.Problem == "" || o.To.End != 0)
}

// Kept returns the position up to which a member whose WAL ends at local is certain to keep
// everything. With allowUnreplayed, the replay may fail.
func (o ArchiveOffer) Kept(local Point, allowUnreplayed bool) Point {
	if allowUnreplayed || !local.before(o.To) {
		return local
	}
	return o.To
}

// Describe tells a person what becomes of the archive. Each sentence begins with a space.
func (o ArchiveOffer) Describe(allowUnreplayed bool) (text string) {
	switch {
	case o.To.End != 0 && allowUnreplayed:
		text = fmt.Sprintf(" %s first tries to replay the archive up to %s on timeline %d, and goes on if that fails.", o.Member.Node, o.To.End.Text(), o.To.Timeline)
	case o.To.End != 0:
		text = fmt.Sprintf(" %s first replays the archive up to there.", o.Member.Node)
	case o.WorthTrying():
		text = " The archive has nothing later."
	}
	if o.Problem != "" {
		text += fmt.Sprintf(" The archive may have commits that are not replayed: %s.", o.Problem)
	}
	return text
}

// before orders positions by timeline, and then by LSN.
func (p Point) before(o Point) bool {
	return p.Timeline < o.Timeline || p.Timeline == o.Timeline && p.End < o.End
}

// ArchiveUse says whether a forced election replays the archive. Version 1.0 neither sends nor forwards it.
type ArchiveUse string

// The uses. Their values travel between agents.
const (
	ArchiveReplayed ArchiveUse = "replay"
	ArchiveSkipped  ArchiveUse = "skip"
)

// ReplaysArchive reports whether c confirms a forced failover that may take as long as a replay of the archive.
func (c Command) ReplaysArchive() bool {
	return c.Confirm != nil && c.Confirm.Archive == ArchiveReplayed
}

// offerOf returns what c says that x could take from the archive.
func (m *machine) offerOf(c Command, x Member) ArchiveOffer {
	if len(c.Offers) == 0 || m.is(ForceSkipsArchive) {
		return ArchiveOffer{}
	}
	i := slices.IndexFunc(c.Offers, func(o ArchiveOffer) bool { return o.Member == x && o.For == m.cluster.Timeline })
	if i < 0 {
		return ArchiveOffer{Member: x, Problem: "it has not compared its WAL with the archive yet, so run the command again"}
	}
	offer := c.Offers[i]
	if m.is(ForceIgnoresUnreadArchive) {
		offer.Problem = ""
	}
	return offer
}

// archiveReplay is the Raft leader's request to one recruit.
type archiveReplay struct {
	by      Member
	command uint64 // the confirmation that it serves
}

// outdates reports whether r is from before the replay. The WAL may have grown since.
func (x archiveReplay) outdates(r Report) bool {
	return r.Member == x.by && r.ReplaysArchive && r.ReplayedFor != x.command
}

// replayReport returns the report that ended the replay.
func (m *machine) replayReport() (r Report, ended bool) {
	i := slices.IndexFunc(m.elect.reports, func(r Report) bool { return r.Member == m.elect.replay.by })
	if i < 0 {
		return r, false
	}
	return m.elect.reports[i], true
}

// replaying reports whether a recruit was asked to replay the archive, and has yet to report again.
func (m *machine) replaying() bool {
	_, ended := m.replayReport()
	return m.elect.replay.command != 0 && !ended
}

// beginReplay asks one of the candidates of a forced election to replay the archive, once for each
// confirmation. It reports whether the election has to wait for that.
func (m *machine) beginReplay(candidates []holder, best holder, belowAnnounced bool) bool {
	e := &m.elect
	wanted := e.force.Archive == ArchiveReplayed || e.force.Archive == "" && belowAnnounced
	if !wanted || e.replay.command == e.forceCmd {
		return false
	}
	if i := slices.IndexFunc(candidates, func(h holder) bool { return h.Member.Node == e.force.Candidate }); i >= 0 {
		best = candidates[i]
	}
	if !best.ReplaysArchive {
		return false
	}
	e.replay = archiveReplay{best.Member, e.forceCmd}
	e.reports = dropReports(e.reports, e.replay.outdates)
	m.requestReplay()
	return true
}

// requestReplay sends the request, or gives it up if the recruit is silent or has another data directory.
func (m *machine) requestReplay() {
	by := m.elect.replay.by
	x := CatchUp{Epoch: m.cluster.Epoch, ReplayFor: m.elect.replay.command, Chain: m.cluster.Chain}
	hb, _ := m.latest(by.Node)
	switch {
	case !m.fresh(by.Node) || hb.Member != by && !hb.Unpolled:
		m.elect.replay = archiveReplay{}
	case by.Node == m.cfg.Self:
		m.catchUp(x)
	default:
		m.emit(Send{To: by.Node, Message: x})
	}
}
