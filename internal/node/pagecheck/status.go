package pagecheck

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// chunkOf returns the start of the chunk that holds f.Block.
func chunkOf(f api.PageFinding) Cursor { return Cursor{f.File, f.Block - f.Block%chunkBlocks} }

// indexInChunk returns the index of f.Block in its chunk.
func indexInChunk(f api.PageFinding) int { return int(f.Block % chunkBlocks) }

// sameSubjectAs returns a test for findings about the same fork or the same catalog as f.
func sameSubjectAs(f api.PageFinding) func(api.PageFinding) bool {
	return func(g api.PageFinding) bool { return f.File == g.File && (f.File != "" || f.Relation == g.Relation) }
}

// overdueGrace keeps a short schedule from raising the alarm.
const overdueGrace = 10 * time.Minute

// Status returns the present state. It does no I/O.
func (s *Service) Status() (st api.PageStatus) {
	s.update(func(v *savedState) {
		st = api.PageStatus{Scheduled: s.config.Every > 0, NoChecksums: v.Server.Version != "" && !v.Server.Checksums, Last: v.Last,
			Running: s.checkContinues() || s.restart != nil, Error: s.failure, Damage: slices.Clone(v.Findings), More: v.Overflow, PageHistory: v.PageHistory}
		if v.Running != nil {
			st.Done, st.Total = v.Running.Done, max(v.Running.Done, v.Running.Total)
		}
		since := v.Since
		if !v.Last.Ended.IsZero() {
			since = v.Last.Ended.Add(v.Last.Ended.Sub(v.Last.Began))
		}
		st.Overdue = st.Scheduled && v.Incarnation != 0 && time.Since(since) > 2*s.config.Every+overdueGrace
	})
	return st
}

func (s *Service) raiseAlarms() {
	st := s.Status()
	damaged, overdue := "", ""
	if st.Damaged() {
		const shown = 3
		var parts []string
		for _, f := range st.Damage[:min(len(st.Damage), shown)] {
			parts = append(parts, f.String())
		}
		if len(st.Damage) > shown || st.More {
			parts = append(parts, "more relations are damaged")
		}
		damaged = fmt.Sprintf("damaged pages on %s: %s. `holdfast pages status` says what to do", s.Self, strings.Join(parts, "; "))
		if s.Pages().Recurred {
			damaged += ". A rebuild has not cured this, so no other starts by itself: fix the cause on this host, and then rebuild it with `holdfast reinit`"
		}
		if mutation.DamageNeedsReinit.Active() {
			damaged += fmt.Sprintf(", or run `holdfast reinit %s`", s.Self)
		}
	}
	if st.Overdue {
		overdue = "no page check has finished in time, so damage may go unnoticed: raise page_check.rate, and run `holdfast pages check`"
		if st.Error != "" {
			overdue = "no page check has finished in time, so damage may go unnoticed: " + st.Error
		}
	}
	s.RowsLost.Sync()
	s.Alarms.Set(alarm.PagesDamaged, damaged)
	s.Alarms.Set(alarm.PageCheckOverdue, overdue)
}
