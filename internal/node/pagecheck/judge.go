package pagecheck

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// sample is a chunk as one member has it on disk.
type sample struct {
	chunk
	// Redo was the redo point before the read, so the pages have every change up to it.
	Redo cluster.LSN `json:"redo"`
	// Busy means that the member's Postgres was at work.
	Busy bool `json:"busy,omitempty"`

	failure error // why a chunk of a batch could not be read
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

func (e evidence) anyMemberBusy() bool {
	return e.local.Busy || slices.ContainsFunc(e.peers, func(x sample) bool { return x.Busy })
}

// votes is how the peers' copies of one page compare with the local copy.
type votes struct {
	agree  int // peers with the same content
	differ int // peers with the content of sound
	sound  int // the index of a peer with other content, or -1
	newer  int // the index of the peer with the latest version of the same page, or -1
}

// judge returns what is wrong with block i of the local chunk, or "". If a peer has the right
// version, good is its index, and otherwise -1.
func (e evidence) judge(i int) (p api.PageProblem, good int) {
	local, v := e.local.page(i), e.countVotes(i)
	if p := e.localProblem(i); p != "" {
		return p, v.sound
	}
	switch {
	case v.newer >= 0:
		return api.PageOutdated, v.newer
	case v.differ == 0 || v.agree >= v.differ:
		return "", -1
	case local.State == absent:
		return api.PageTruncated, v.sound
	case local.State == zeroed:
		return api.PageZeroed, v.sound
	case v.differ > v.agree+1:
		return api.PageOutvoted, v.sound
	}
	return api.PageDisputed, v.sound
}

func (e evidence) countVotes(i int) votes {
	local, v := e.local.page(i), votes{sound: -1, newer: -1}
	for n, peer := range e.peers {
		if !e.comparable(peer, i) {
			continue
		}
		theirs := peer.page(i)
		switch {
		case local.State == valid && local.Content == theirs.Content:
			v.agree++
		case local.State == valid && areVersionsOfOnePage(local, theirs):
			// The LSN decides and not the majority, because several members can lose the same write.
			isLatest := v.newer < 0 || theirs.LSN > e.peers[v.newer].page(i).LSN
			if theirs.LSN > local.LSN && isLatest {
				v.newer = n
			}
		case v.sound < 0 || theirs.Content == e.peers[v.sound].page(i).Content:
			v.sound = n
			v.differ++
		}
	}
	return v
}

// comparable reports whether the local disk must hold the same version of block i as peer has.
func (e evidence) comparable(peer sample, i int) bool {
	local, theirs := e.local.page(i), peer.page(i)
	if !e.replicated || theirs.State != valid || !theirs.Logged {
		return false
	}
	if theirs.LSN > e.local.Redo { // the local Postgres need not have written that version yet
		return false
	}
	if local.State != valid {
		return true
	}
	// After either redo point, either page may be the later version.
	return max(local.LSN, theirs.LSN) <= min(e.local.Redo, peer.Redo)
}

// localProblem is the part of judge that needs no other member.
func (e evidence) localProblem(i int) api.PageProblem {
	mustHaveRows := e.replicated && e.allVisible[i]
	switch local := e.local.page(i); {
	case e.local.NoFile && e.replicated && i == 0:
		return api.PageMissing
	case local.State == badChecksum:
		return api.PageChecksum
	case local.State == badHeader:
		return api.PageHeader
	case local.State == unreadable:
		return api.PageUnreadable
	case local.State == cutOff, local.State == absent && mustHaveRows:
		return api.PageTruncated
	case local.State == zeroed && mustHaveRows:
		return api.PageZeroed
	case local.State == valid && e.replicated && e.walEnd != 0 && local.LSN > e.walEnd:
		return api.PageFuture
	}
	return ""
}

// hasProblem reports whether any block of the chunk has one.
func (e evidence) hasProblem() bool {
	blocks := max(len(e.local.Pages), 1) // most files are far shorter than a chunk
	for _, peer := range e.peers {
		blocks = max(blocks, len(peer.Pages))
	}
	if e.allVisible != [chunkBlocks]bool{} {
		blocks = chunkBlocks
	}
	for i := range min(blocks, chunkBlocks) {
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

// stillDamaged reports whether the block of f must still count as damaged, and why. e describes
// that block's chunk, and peers is the number of members that could have answered.
func (e evidence) stillDamaged(f api.PageFinding, peers int) (api.PageProblem, bool) {
	i := indexInChunk(f)
	local := e.local.page(i)
	if p, _ := e.judge(i); p != "" && local == f.Page {
		return p, true
	}
	rewritten := local.State == valid && local != f.Page
	if !e.replicated || rewritten {
		return "", false
	}
	if f.Problem == api.PageZeroed && local.State == zeroed { // peers with the same hole may be clones of this member
		return f.Problem, true
	}
	peerAgrees := slices.ContainsFunc(e.peers, func(p sample) bool { return p.page(i).State == local.State && p.page(i).Content == local.Content })
	return f.Problem, peers > 0 && !peerAgrees // peers that do not answer prove nothing
}
