// Package archiveapi has the values about an archive that agents and commands exchange. It reads no bucket.
package archiveapi

import (
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// TimeFormat is how messages print times. Restore targets accept it.
const TimeFormat = "2006-01-02 15:04:05.000 -07:00"

// VerifiedHold is how long all WAL stays after the last verified backup. It allows for a monthly
// verification. The backup itself stays until a newer one passes.
const VerifiedHold = 35 * 24 * time.Hour

// Tip is where an archive ends. It changes whenever a writer adds WAL.
type Tip struct {
	Timeline   xlog.Timeline `json:"timeline"`
	End        xlog.LSN      `json:"end_lsn"`
	LastCommit time.Time     `json:"last_commit,omitzero"`
}

// Reach describes the tip for a message.
func (t Tip) Reach() string {
	if t.LastCommit.IsZero() {
		return "LSN " + t.End.String()
	}
	return t.LastCommit.Local().Format(TimeFormat)
}

// ErrDiverged means that a server was deposed, came back from an older image, or is a copy.
var ErrDiverged = errors.New("the archive has WAL that this server does not")

// Divergence says why a primary must not write to the archive. It matches ErrDiverged.
type Divergence struct {
	Tip
	Rival bool `json:"rival,omitempty"` // another writer was seen alive
}

func (d *Divergence) Error() string {
	if d.Rival {
		return "another copy of this cluster writes to the archive"
	}
	return fmt.Sprintf("%v, up to %s on timeline %d", ErrDiverged, d.Reach(), d.Timeline)
}

// Is makes a Divergence match ErrDiverged.
func (*Divergence) Is(target error) bool { return target == ErrDiverged }

// ColdStart is the first commit after all agents of a cluster have started. If the hosts were reverted
// to disk images, the lost history diverges from the new one just before this commit.
type ColdStart struct {
	Timeline xlog.Timeline `json:"timeline"`
	End      xlog.LSN      `json:"end_lsn"` // of the commit record
	Commit   time.Time     `json:"commit"`
}

// DamageReport says that an object could not be read.
type DamageReport struct {
	Key    string `json:"key"`
	AtUnix int64  `json:"at_unix"`
}
