package pagecheck

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// Problem is what is wrong with a page. The values are part of `status --json`.
type Problem string

// The problems.
const (
	Checksum   Problem = "checksum"
	Header     Problem = "header"
	Unreadable Problem = "unreadable"
	Truncated  Problem = "truncated"
	Missing    Problem = "missing"
	Zeroed     Problem = "zeroed"
	Future     Problem = "future"   // its LSN is beyond the end of the WAL
	Outdated   Problem = "outdated" // a write was lost
	Outvoted   Problem = "outvoted" // the other members agree on other contents
	Disputed   Problem = "disputed" // members differ, and there is no majority
	Catalog    Problem = "catalog"  // a database's catalog cannot be read
)

var problemTexts = map[Problem]string{
	Checksum: "has a wrong checksum", Header: "has an invalid header", Unreadable: "cannot be read from the disk",
	Truncated: "is missing from a truncated file", Missing: "is in a missing file", Zeroed: "is zeroed",
	Future: "is newer than the WAL", Outvoted: "differs from the other members' copies",
	Outdated: "lacks a change that another member has",
	Disputed: "differs from another member's copy, and either may be wrong",
}

// sample is a chunk as one member has it on disk.
type sample struct {
	chunk
	// Redo was the redo point before the read, so the pages have every change up to it.
	Redo cluster.LSN `json:"redo"`
}

// evidence is all that is known about one chunk.
type evidence struct {
	mine  sample
	peers []sample
	// end is the end of the local WAL after the read, or 0 if that is unknown.
	end cluster.LSN
	// shared means that the relation exists, and that WAL gives every member the same pages.
	shared bool
	// visible is set on a primary; see dataDir.visible. The map is current only after a checkpoint.
	visible [chunkBlocks]bool
}

// judge returns what is wrong with block i of the local chunk, or "". If a peer has the right
// version, good is its index, and otherwise -1.
func (e evidence) judge(i int) (p Problem, good int) {
	mine := e.mine.page(i)
	var agree, differ int
	newer := -1 // a peer with a later version of this very page
	good = -1
	for n, peer := range e.peers {
		theirs := peer.page(i)
		switch {
		case !e.shared || theirs.State != valid || !theirs.Logged || theirs.LSN > e.mine.Redo: // it says nothing about our disk
		case mine.State == valid && max(mine.LSN, theirs.LSN) > min(e.mine.Redo, peer.Redo): // either may be the later version
		case mine.State == valid && mine.Content == theirs.Content:
			agree++
		case mine.State == valid && mine.Kin != 0 && mine.Kin == theirs.Kin && mine.LSN != theirs.LSN: // several members can lose one write
			if theirs.LSN > mine.LSN && (newer < 0 || theirs.LSN > e.peers[newer].page(i).LSN) {
				newer = n
			}
		case good < 0 || theirs.Content == e.peers[good].page(i).Content:
			good, differ = n, differ+1
		}
	}
	if p := e.localProblem(i); p != "" {
		return p, good
	}
	switch {
	case newer >= 0:
		return Outdated, newer
	case differ == 0 || agree >= differ:
		return "", -1
	case mine.State == absent:
		return Truncated, good
	case mine.State == zeroed:
		return Zeroed, good
	case differ > agree+1:
		return Outvoted, good
	}
	return Disputed, good
}

// localProblem is the part of judge that needs no other member.
func (e evidence) localProblem(i int) Problem {
	switch mine := e.mine.page(i); {
	case e.mine.NoFile && e.shared && i == 0:
		return Missing
	case mine.State == badChecksum:
		return Checksum
	case mine.State == badHeader:
		return Header
	case mine.State == unreadable:
		return Unreadable
	case mine.State == cutOff, mine.State == absent && e.shared && e.visible[i]:
		return Truncated
	case mine.State == zeroed && e.shared && e.visible[i]:
		return Zeroed
	case mine.State == valid && e.shared && e.end != 0 && mine.LSN > e.end:
		return Future
	}
	return ""
}

// hasProblem reports whether any block of the chunk has one.
func (e evidence) hasProblem() bool {
	for i := range chunkBlocks {
		if p, _ := e.judge(i); p != "" {
			return true
		}
	}
	return false
}

// isLast reports whether the fork ends within this chunk on every member.
func (e evidence) isLast() bool {
	for _, peer := range e.peers {
		if e.shared && len(peer.Pages) == chunkBlocks {
			return false
		}
	}
	return len(e.mine.Pages) < chunkBlocks
}

// remains reports whether the block of f must still count as damaged, and why. The chunk is that
// block's, and peers is the number of members that could have answered.
func (e evidence) remains(f Finding, peers int) (Problem, bool) {
	i := int(f.Block % chunkBlocks)
	mine := e.mine.page(i)
	if p, _ := e.judge(i); p != "" && mine == f.Page {
		return p, true
	}
	if !e.shared || mine.State == valid && mine != f.Page {
		return "", false
	}
	// Silence proves nothing, and neither do peers that have the same hole: they may be our clones.
	agreed := slices.ContainsFunc(e.peers, func(p sample) bool { return p.page(i).State == mine.State && p.page(i).Content == mine.Content })
	return f.Problem, peers > 0 && !agreed || f.Problem == Zeroed && mine.State == zeroed
}
