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
	local sample
	peers []sample
	// walEnd is the end of the local WAL after the read, or 0 if that is unknown.
	walEnd cluster.LSN
	// replicated means that the relation exists, and that WAL gives every member the same pages.
	replicated bool
	// allVisible is set on a primary; see dataDir.visible. The map is current only after a checkpoint.
	allVisible [chunkBlocks]bool
}

// judge returns what is wrong with block i of the local chunk, or "". If a peer has the right
// version, good is its index, and otherwise -1.
func (e evidence) judge(i int) (p Problem, good int) {
	local := e.local.page(i)
	var agree, differ int
	newer := -1 // a peer with a later version of this very page
	good = -1
	for n, peer := range e.peers {
		theirs := peer.page(i)
		switch {
		case !e.replicated || theirs.State != valid || !theirs.Logged || theirs.LSN > e.local.Redo: // it says nothing about our disk
		case local.State == valid && max(local.LSN, theirs.LSN) > min(e.local.Redo, peer.Redo): // either may be the later version
		case local.State == valid && local.Content == theirs.Content:
			agree++
		case local.State == valid && local.Identity != 0 && local.Identity == theirs.Identity && local.LSN != theirs.LSN: // several members can lose one write
			if theirs.LSN > local.LSN && (newer < 0 || theirs.LSN > e.peers[newer].page(i).LSN) {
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
	case local.State == absent:
		return Truncated, good
	case local.State == zeroed:
		return Zeroed, good
	case differ > agree+1:
		return Outvoted, good
	}
	return Disputed, good
}

// localProblem is the part of judge that needs no other member.
func (e evidence) localProblem(i int) Problem {
	switch local := e.local.page(i); {
	case e.local.NoFile && e.replicated && i == 0:
		return Missing
	case local.State == badChecksum:
		return Checksum
	case local.State == badHeader:
		return Header
	case local.State == unreadable:
		return Unreadable
	case local.State == cutOff, local.State == absent && e.replicated && e.allVisible[i]:
		return Truncated
	case local.State == zeroed && e.replicated && e.allVisible[i]:
		return Zeroed
	case local.State == valid && e.replicated && e.walEnd != 0 && local.LSN > e.walEnd:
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

// isLastChunk reports whether the fork ends within this chunk on every member.
func (e evidence) isLastChunk() bool {
	for _, peer := range e.peers {
		if e.replicated && len(peer.Pages) == chunkBlocks {
			return false
		}
	}
	return len(e.local.Pages) < chunkBlocks
}

// stillDamaged reports whether the block of f must still count as damaged, and why. The chunk is that
// block's, and peers is the number of members that could have answered.
func (e evidence) stillDamaged(f Finding, peers int) (Problem, bool) {
	i := int(f.Block % chunkBlocks)
	local := e.local.page(i)
	if p, _ := e.judge(i); p != "" && local == f.Page {
		return p, true
	}
	if !e.replicated || local.State == valid && local != f.Page {
		return "", false
	}
	// Silence proves nothing, and neither do peers that have the same hole: they may be our clones.
	agreed := slices.ContainsFunc(e.peers, func(p sample) bool { return p.page(i).State == local.State && p.page(i).Content == local.Content })
	return f.Problem, peers > 0 && !agreed || f.Problem == Zeroed && local.State == zeroed
}
