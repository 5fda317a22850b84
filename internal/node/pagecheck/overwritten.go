package pagecheck

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/alarm"
)

// Postgres takes a zeroed or missing page for free space, and trusts an outdated or foreign one.
// What a primary then writes there replaces the good copies on every member.

var alarmRowsLost = alarm.Define("rows-lost")

// showsOverwrite reports whether the block of f, which is no longer damaged, was changed or cut off by
// this member as the primary.
func (e evidence) showsOverwrite(f Finding, chain []cluster.Branch) bool {
	if f.PrimaryTimeline == 0 || !e.replicated || f.File != f.File.main() || !slices.Contains([]Problem{Zeroed, Truncated, Missing, Outdated, Outvoted, Disputed}, f.Problem) {
		return false
	}
	now := e.local.page(int(f.Block % chunkBlocks))
	later := slices.IndexFunc(chain, func(b cluster.Branch) bool { return b.Timeline > f.PrimaryTimeline })
	if now.State == absent { // the peers agree, so it was truncated through WAL
		return later < 0
	}
	if f.SoundPageIdentity != 0 && f.SoundPageIdentity == now.Identity && f.Problem != Outdated { // Postgres had a good copy in its buffers
		return false
	}
	return now.State == valid && now.LSN > f.PrimaryWALEnd && (later < 0 || now.LSN <= chain[later].Fork)
}

// rememberIfPrimary copies a finding that this member made as the primary to where a rebuild leaves it.
func (v *savedState) rememberIfPrimary(f Finding) {
	if f.PrimaryTimeline != 0 && f.Problem != Catalog && len(v.FoundAsPrimary) < maxFindings {
		v.FoundAsPrimary = append(v.FoundAsPrimary, f)
	}
}

func (s *Service) forgetPrimaryFinding(f Finding) {
	s.update(func(v *savedState) { v.FoundAsPrimary = slices.DeleteFunc(v.FoundAsPrimary, f.sameSubject) })
}

// checkOverwritesAtPeers asks the other members what became of the pages that were damaged here, once one of
// them has taken over. This member may be being rebuilt. It reports whether any is still unknown.
func (s *Service) checkOverwritesAtPeers(ctx context.Context, st State) (pending bool) {
	var watched []Finding
	s.update(func(v *savedState) { watched = slices.Clone(v.FoundAsPrimary) })
	for _, f := range watched {
		later := slices.IndexFunc(st.Chain, func(b cluster.Branch) bool { return b.Timeline > f.PrimaryTimeline })
		if later < 0 {
			continue
		}
		fork := st.Chain[later].Fork
		samples, _ := s.askPeers(ctx, st.Peers, Request{From: Cursor{f.File, f.Block - f.Block%chunkBlocks}, Timeline: st.Timeline, After: fork, Checkpoint: fork})
		if len(samples) == 0 {
			pending = true
			continue
		}
		if (evidence{local: samples[0], replicated: true}).showsOverwrite(f, st.Chain) {
			s.raiseRowsLost(f)
		}
		s.forgetPrimaryFinding(f)
	}
	return pending
}

func (s *Service) raiseRowsLost(f Finding) {
	s.RowsLost.Raise(fmt.Sprintf("%s from block %d, for which use --to-time %s", f.Relation, f.Block, f.Found.UTC().Format(time.RFC3339)))
}

func (s *Service) rowsLostText(relations string) string {
	return fmt.Sprintf("%s wrote over damaged pages while it was the primary, so every member may lack their rows: %s. "+
		"Compare with a branch from `holdfast branch create` before the retention removes it, or REINDEX an index. %s", s.Self, relations, s.RowsLost.HowToEnd())
}
