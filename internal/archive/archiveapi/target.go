package archiveapi

import (
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Tablespace is a tablespace outside the data directory.
type Tablespace struct {
	Name     string `json:"name"`
	OID      uint32 `json:"oid"`
	Location string `json:"location"`
}

// Target is the point to restore. At most one field is set; none means the
// latest archived commit.
type Target struct {
	Time      time.Time // stop before the first commit after this time
	LSN       xlog.LSN  // replay the records that end at or before this position
	Name      string    // the latest pg_create_restore_point with this name
	BeforeXID uint32    // stop just before this transaction commits
}

func (t Target) String() string {
	switch {
	case !t.Time.IsZero():
		return t.Time.Format(TimeFormat)
	case t.LSN != 0:
		return "LSN " + t.LSN.String()
	case t.Name != "":
		return fmt.Sprintf("restore point %q", t.Name)
	case t.BeforeXID != 0:
		return fmt.Sprintf("just before transaction %d", t.BeforeXID)
	}
	return "the latest commit"
}

// Location is a target as several hosts can restore it alike.
type Location struct {
	Backup   string        `json:"backup"`
	Follow   xlog.Timeline `json:"follow"`   // for restore.Options.Timeline
	Timeline xlog.Timeline `json:"timeline"` // at Stop
	Stop     xlog.LSN      `json:"stop_lsn"`
	Highest  xlog.Timeline `json:"highest_timeline"` // in the archive

	BackupBytes int64        `json:"backup_bytes"`
	WALBytes    int64        `json:"wal_bytes"` // to replay
	Tablespaces []Tablespace `json:"tablespaces,omitempty"`
	Notes       []string     `json:"notes,omitempty"`
	Warnings    []string     `json:"warnings,omitempty"`
	Losses      Losses       `json:"losses,omitempty"`
}
