package pagecheck

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// Finding is the first damaged block of one file of a relation.
type Finding struct {
	Relation          string    `json:"relation"` // such as "table public.orders in database shop"
	File              fork      `json:"file,omitempty"`
	Block             uint32    `json:"block"`
	Through           uint32    `json:"through"` // blocks up to the end of this one's chunk may be damaged too
	Problem           Problem   `json:"problem"`
	Detail            string    `json:"detail,omitempty"` // Postgres's error, for Catalog
	Found             time.Time `json:"found"`
	Page              page      `json:"page,omitzero"`
	SoundPageIdentity uint32    `json:"good_kin,omitempty"` // page.Identity of a peer's sound copy
	// If this member was the primary when it found the damage: its timeline, and the end of its WAL.
	PrimaryTimeline cluster.Timeline `json:"led,omitempty"`
	PrimaryWALEnd   cluster.LSN      `json:"led_end,omitempty"`
}

// chunk returns the start of the chunk that holds f.Block.
func (f Finding) chunk() Cursor { return Cursor{f.File, f.Block - f.Block%chunkBlocks} }

// indexInChunk returns the index of f.Block in its chunk.
func (f Finding) indexInChunk() int { return int(f.Block % chunkBlocks) }

// sameSubject reports whether f and g concern the same fork or the same catalog.
func (f Finding) sameSubject(g Finding) bool {
	return f.File == g.File && (f.File != "" || f.Relation == g.Relation)
}

func (f Finding) String() string {
	if f.Problem == Catalog {
		return f.Relation + " cannot be read: " + f.Detail
	}
	return fmt.Sprintf("%s: block %d of %s %s", f.Relation, f.Block, f.File, problemTexts[f.Problem])
}

// Result describes a complete check.
type Result struct {
	Began       time.Time        `json:"began"`
	Ended       time.Time        `json:"ended"`
	Bytes       int64            `json:"bytes"`
	NotCompared []cluster.NodeID `json:"not_compared,omitempty"` // members that did not answer for every page
}

// History is the part of the state that outlasts a rebuild.
type History struct {
	Checks int     `json:"checks"` // complete ones
	Found  int     `json:"found"`  // findings
	Latest Finding `json:"latest_finding,omitzero"`
	Doubt  Period  `json:"doubt,omitzero"` // when the latest damage may have been there
}

// Period begins with the last check that found nothing, and ends with the damage. A backup that the
// member took meanwhile may hold a damaged page.
type Period struct {
	From  time.Time `json:"from"`
	Until time.Time `json:"until,omitzero"` // zero while the damage lasts
}

// Overlaps reports whether any time from begin to end is in p.
func (p Period) Overlaps(begin, end time.Time) bool {
	return !p.From.IsZero() && end.After(p.From) && (p.Until.IsZero() || begin.Before(p.Until))
}

// Status is a member's page check, as `status --json` shows it.
type Status struct {
	Scheduled   bool      `json:"scheduled"`
	NoChecksums bool      `json:"no_checksums,omitempty"`
	Last        Result    `json:"last_check,omitzero"` // of the present data directory
	Overdue     bool      `json:"overdue,omitempty"`
	Running     bool      `json:"running,omitempty"`
	Done        int64     `json:"done_bytes,omitempty"`
	Total       int64     `json:"total_bytes,omitempty"`
	Error       string    `json:"error,omitempty"` // why the check cannot go on
	Damage      []Finding `json:"damage,omitempty"`
	More        bool      `json:"more_damage,omitempty"` // than Damage lists
	History
}

// Damaged reports whether any damage is known.
func (st Status) Damaged() bool { return len(st.Damage) > 0 || st.More }

// overdueGrace keeps a short schedule from raising the alarm.
const overdueGrace = 10 * time.Minute

// Status returns the present state. It does no I/O.
func (s *Service) Status() (st Status) {
	s.update(func(v *savedState) {
		st = Status{Scheduled: s.config.Every > 0, NoChecksums: v.Server.Version != "" && !v.Server.Checksums, Last: v.Last,
			Running: s.checkContinues() || s.restart != nil, Error: s.failure, Damage: slices.Clone(v.Findings), More: v.Overflow, History: v.History}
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
