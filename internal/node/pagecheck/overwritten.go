package pagecheck

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// This file detects rows that a primary has lost by writing to a damaged page.
//
// Postgres treats a zeroed or missing page as free space, and it trusts an outdated or misplaced
// one. When a primary writes to such a page, replication replaces the sound copies on all other
// members. The page then looks sound everywhere, but its earlier rows are gone.

// acceptedByPostgres reports whether Postgres uses a page with this problem without an error.
func acceptedByPostgres(p api.PageProblem) bool {
	return slices.Contains([]api.PageProblem{api.PageZeroed, api.PageTruncated, api.PageMissing, api.PageOutdated, api.PageOutvoted, api.PageDisputed}, p)
}

// foundAsPrimary reports whether this member was the primary when it found the damage.
func foundAsPrimary(f api.PageFinding) bool { return f.PrimaryTimeline != 0 }

// nextTimelineFork returns the LSN at which the next timeline forked from f.PrimaryTimeline.
// forked is false while that timeline is still the newest.
func nextTimelineFork(f api.PageFinding, chain []cluster.Branch) (lsn cluster.LSN, forked bool) {
	for _, b := range chain {
		if b.Timeline > f.PrimaryTimeline {
			return b.Fork, true
		}
	}
	return 0, false
}

// showsOverwrite reports whether this member, as the primary, wrote to the damaged page of f or
// truncated it away. e describes the chunk of f, in which that page is no longer damaged.
func (e evidence) showsOverwrite(f api.PageFinding, chain []cluster.Branch) bool {
	if !foundAsPrimary(f) || !acceptedByPostgres(f.Problem) {
		return false
	}
	if !e.replicated || !isMainFork(f.File) {
		return false
	}
	current := e.local.page(indexInChunk(f))
	forkLSN, forked := nextTimelineFork(f, chain)
	if current.State == absent {
		// The peers lack the page too, so a primary truncated it. After a fork, that may have been
		// the next primary, which had a sound copy.
		return !forked
	}
	// Postgres may have had a sound copy in its buffers, and written that. An outdated page has the
	// same identity as the sound one, so there the identity proves nothing.
	sameAsSoundPage := f.SoundPageIdentity != 0 && f.SoundPageIdentity == current.Identity
	if sameAsSoundPage && f.Problem != api.PageOutdated {
		return false
	}
	writtenAfterFinding := current.State == valid && current.LSN > f.PrimaryWALEnd
	writtenByLaterPrimary := forked && current.LSN > forkLSN
	return writtenAfterFinding && !writtenByLaterPrimary
}

// rememberIfPrimary adds f to v.FoundAsPrimary, which outlasts a rebuild of the data directory.
func (v *savedState) rememberIfPrimary(f api.PageFinding) {
	if !foundAsPrimary(f) || f.Problem == api.PageCatalog {
		return
	}
	if len(v.FoundAsPrimary) < maxFindings {
		v.FoundAsPrimary = append(v.FoundAsPrimary, f)
	}
}

// forgetPrimaryFinding is called once it is known whether the page of f was overwritten.
func (s *Service) forgetPrimaryFinding(f api.PageFinding) {
	s.update(func(v *savedState) { v.FoundAsPrimary = slices.DeleteFunc(v.FoundAsPrimary, sameSubjectAs(f)) })
}

// checkOverwritesAtPeers decides on the findings that this member made as the primary of an earlier
// timeline. It reads the pages from a peer, because the local data directory may be in a rebuild.
// pending reports that no peer answered for some finding.
func (s *Service) checkOverwritesAtPeers(ctx context.Context, st State) (pending bool) {
	var findings []api.PageFinding
	s.update(func(v *savedState) { findings = slices.Clone(v.FoundAsPrimary) })
	for _, f := range findings {
		forkLSN, forked := nextTimelineFork(f, st.Chain)
		if !forked { // damageIsGone decides from the local page
			continue
		}
		samples := s.askPeers(ctx, st.Peers, Request{From: chunkOf(f), Timeline: st.Timeline, After: forkLSN, Checkpoint: forkLSN})
		if len(samples) == 0 {
			pending = true
			continue
		}
		atPeer := evidence{local: samples[0], replicated: true}
		if atPeer.showsOverwrite(f, st.Chain) {
			s.raiseRowsLost(f)
		}
		s.forgetPrimaryFinding(f)
	}
	return pending
}

// raiseRowsLost adds the relation of f to the alarm, with a time to restore it from.
func (s *Service) raiseRowsLost(f api.PageFinding) {
	s.RowsLost.Raise(fmt.Sprintf("%s from block %d, for which use --to-time %s", f.Relation, f.Block, f.Found.UTC().Format(time.RFC3339)))
}

// rowsLostText returns the text of the alarm, given the entries from raiseRowsLost.
func (s *Service) rowsLostText(relations string) string {
	return fmt.Sprintf("%s wrote over damaged pages while it was the primary, so every member may lack their rows: %s. "+
		"Compare with a branch from `holdfast branch create` before the retention removes it, or REINDEX an index. %s", s.Self, relations, s.RowsLost.HowToEnd())
}
