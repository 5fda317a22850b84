package api

import (
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// PageStatus is a member's page check, as `status --json` shows it.
type PageStatus struct {
	Scheduled   bool          `json:"scheduled"`
	NoChecksums bool          `json:"no_checksums,omitempty"`
	Last        PageCheck     `json:"last_check,omitzero"` // of the present data directory
	Overdue     bool          `json:"overdue,omitempty"`
	Running     bool          `json:"running,omitempty"`
	Done        int64         `json:"done_bytes,omitempty"`
	Total       int64         `json:"total_bytes,omitempty"`
	Error       string        `json:"error,omitempty"` // why the check cannot go on
	Damage      []PageFinding `json:"damage,omitempty"`
	More        bool          `json:"more_damage,omitempty"` // than Damage lists
	// SwitchesOver means that this damaged primary will switch over by itself, once a standby has passed a check.
	SwitchesOver bool `json:"switches_over,omitempty"`
	PageHistory
}

// Damaged reports whether any damage is known.
func (st PageStatus) Damaged() bool { return len(st.Damage) > 0 || st.More }

// PageCheck describes a complete check.
type PageCheck struct {
	Began       time.Time        `json:"began"`
	Ended       time.Time        `json:"ended"`
	Bytes       int64            `json:"bytes"`
	NotCompared []cluster.NodeID `json:"not_compared,omitempty"` // members that did not answer for every page
}

// PageHistory is the part of the state that outlasts a rebuild.
type PageHistory struct {
	Checks int          `json:"checks"` // complete ones
	Found  int          `json:"found"`  // findings
	Latest PageFinding  `json:"latest_finding,omitzero"`
	Doubt  DamagePeriod `json:"doubt,omitzero"` // when the latest damage may have been there
}

// DamagePeriod begins with the last check that found nothing, and ends with the damage. A backup that the
// member took meanwhile may hold a damaged page.
type DamagePeriod struct {
	From  time.Time `json:"from"`
	Until time.Time `json:"until,omitzero"` // zero while the damage lasts
}

// Overlaps reports whether any time from begin to end is in p.
func (p DamagePeriod) Overlaps(begin, end time.Time) bool {
	return !p.From.IsZero() && end.After(p.From) && (p.Until.IsZero() || begin.Before(p.Until))
}

// PageFinding is the first damaged block of one file of a relation.
type PageFinding struct {
	Relation          string      `json:"relation"` // such as "table public.orders in database shop"
	File              Fork        `json:"file,omitempty"`
	Block             uint32      `json:"block"`
	Through           uint32      `json:"through"` // blocks up to the end of this one's chunk may be damaged too
	Problem           PageProblem `json:"problem"`
	Detail            string      `json:"detail,omitempty"` // Postgres's error, for Catalog
	Found             time.Time   `json:"found"`
	Page              Page        `json:"page,omitzero"`
	SoundPageIdentity uint32      `json:"good_kin,omitempty"` // page.Identity of a peer's sound copy
	// If this member was the primary when it found the damage: its timeline, and the end of its WAL.
	PrimaryTimeline cluster.Timeline `json:"led,omitempty"`
	PrimaryWALEnd   cluster.LSN      `json:"led_end,omitempty"`
}

func (f PageFinding) String() string {
	if f.Problem == PageCatalog {
		return f.Relation + " cannot be read: " + f.Detail
	}
	return fmt.Sprintf("%s: block %d of %s %s", f.Relation, f.Block, f.File, problemTexts[f.Problem])
}

// Fork is one fork of a relation, named by the path of its first file in the data directory.
type Fork string

// Page summarizes one block.
type Page struct {
	State PageState   `json:"s,omitempty"`
	LSN   cluster.LSN `json:"l,omitempty"`
	// Content is equal on all members that have the same version of the page.
	Content uint32 `json:"c,omitempty"`
	// Identity is equal for most versions of one heap page, and differs for other pages. It is 0 without checksums.
	Identity uint32 `json:"k,omitempty"`
	// Logged means that the page came from WAL or initdb, so every member gets it.
	Logged bool `json:"w,omitempty"`
}

// PageState is what one block looks like on its own. The values travel between agents.
type PageState uint8

// PageProblem is what is wrong with a page. The values are part of `status --json`.
type PageProblem string

// The problems.
const (
	PageChecksum   PageProblem = "checksum"
	PageHeader     PageProblem = "header"
	PageUnreadable PageProblem = "unreadable"
	PageTruncated  PageProblem = "truncated"
	PageMissing    PageProblem = "missing"
	PageZeroed     PageProblem = "zeroed"
	PageFuture     PageProblem = "future"   // its LSN is beyond the end of the WAL
	PageOutdated   PageProblem = "outdated" // a write was lost
	PageOutvoted   PageProblem = "outvoted" // the other members agree on other contents
	PageDisputed   PageProblem = "disputed" // members differ, and there is no majority
	PageCatalog    PageProblem = "catalog"  // a database's catalog cannot be read
)

var problemTexts = map[PageProblem]string{
	PageChecksum: "has a wrong checksum", PageHeader: "has an invalid header", PageUnreadable: "cannot be read from the disk",
	PageTruncated: "is missing from a truncated file", PageMissing: "is in a missing file", PageZeroed: "is zeroed",
	PageFuture: "is newer than the WAL", PageOutvoted: "differs from the other members' copies",
	PageOutdated: "lacks a change that another member has",
	PageDisputed: "differs from another member's copy, and either may be wrong",
}
