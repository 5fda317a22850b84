package api

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// Copy is the progress of a clone.
type Copy struct {
	From  cluster.NodeID `json:"from"`
	Done  int64          `json:"done_bytes"`
	Total int64          `json:"total_bytes"` // as pg_basebackup estimates it; 0: not known yet

	Archive bool `json:"archive,omitempty"` // the data comes from the archive, and only later WAL from From

	Phase       string `json:"phase,omitempty"`        // of a repair; Done and Total then count that phase
	SecondsLeft int64  `json:"seconds_left,omitempty"` // an estimate, or 0
}

// CatchUp is the progress of a standby that replays WAL before it can stream.
type CatchUp struct {
	Done        int64  `json:"done_bytes"`
	Total       int64  `json:"total_bytes"`            // grows with the primary's WAL
	SecondsLeft int64  `json:"seconds_left,omitempty"` // 0 until replay is seen to gain on the primary
	Archive     bool   `json:"archive,omitempty"`      // WAL comes from the archive
	Blocked     string `json:"blocked,omitempty"`      // why no WAL arrives, once replay has none left
}

// Replay describes the WAL that a promotion would wait for.
type Replay struct {
	// Seconds is how long this standby needs to replay what it has. It is nil if that is unknown.
	Seconds *float64 `json:"seconds,omitempty"`
	// CommitDelay is how long this primary delays each commit, so that standbys keep up, in seconds.
	CommitDelay float64 `json:"commit_delay_seconds,omitempty"`
}

// Crash is the end of Postgres because a signal killed one of its processes.
type Crash struct {
	At   time.Time `json:"at"`
	Text string    `json:"text"` // one sentence, without the query
}

// Unproven says why a primary has no recent proof of a commit.
type Unproven string

// The reasons. The zero value means that there is proof.
const (
	ProbesFail    Unproven = "probes-fail"    // Postgres or its disk hangs or fails
	ProbesRefused Unproven = "probes-refused" // Postgres answers, but not with the agent's commit
)

// Volume is the usage of one file system.
type Volume struct {
	Name string `json:"volume"` // the first that it holds of data, wal, tablespace-OID and state
	Path string `json:"path"`
	Size int64  `json:"size_bytes"` // without the blocks reserved for root
	Free int64  `json:"free_bytes"`

	Growth        *float64 `json:"growth_bytes_per_day,omitempty"` // nil without enough history
	DaysUntilFull *float64 `json:"days_until_full,omitempty"`      // nil unless it fills within maxDays
}

// UsedPercent is what df reports.
func (v Volume) UsedPercent() float64 { return 100 * float64(v.Size-v.Free) / float64(max(v.Size, 1)) }

// Directory is a directory that takes up space.
type Directory struct {
	Path  string `json:"path"`
	Bytes int64  `json:"bytes"`
}
