package api

import (
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// ArchiveStatus describes archiving as one member sees it. The zero value means no archiving.
type ArchiveStatus struct {
	URL          string `json:"url,omitempty"` // URL/CLUSTER
	Location     string `json:"location,omitempty"`
	CopyURL      string `json:"copy_url,omitempty"`
	CopyLocation string `json:"copy_location,omitempty"`
	Command      bool   `json:"archive_command,omitempty"` // the user has one

	Recipients string `json:"age_recipients_digest,omitempty"` // equal on members that encrypt alike

	// The cluster is known to have written there.
	InUse     bool `json:"in_use,omitempty"`
	CopyInUse bool `json:"copy_in_use,omitempty"`

	// The retention; both are 0 if nothing is pruned.
	Keep           int   `json:"keep,omitempty"`
	KeepForSeconds int64 `json:"keep_for_seconds,omitempty"`
	SharedArchiveStatus
	Job       *BackupJob `json:"job,omitempty"`       // a backup or a seed, or else Verifying
	Verifying *BackupJob `json:"verifying,omitempty"` // which may run beside those

	// Only the primary sets these.
	LagSeconds *float64  `json:"lag_seconds,omitempty"` // age of the oldest write that waits for upload
	LagBytes   int64     `json:"lag_bytes,omitempty"`
	StoredLSN  xlog.LSN  `json:"stored_lsn,omitempty"`
	LastUpload time.Time `json:"last_upload,omitzero"`
	Error      string    `json:"error,omitempty"`
	OnDataDisk bool      `json:"on_data_disk,omitempty"`
}

// KeepsMore reports whether st retains something in the same archive that other would prune.
func (st ArchiveStatus) KeepsMore(other ArchiveStatus) bool {
	forever := func(s ArchiveStatus) bool { return s.Keep == 0 && s.KeepForSeconds == 0 }
	return st.URL == other.URL && !forever(other) && (forever(st) || st.Keep > other.Keep || st.KeepForSeconds > other.KeepForSeconds)
}

// SharedArchiveStatus is what standbys copy from the primary, so that a successor knows it during an outage.
type SharedArchiveStatus struct {
	// Members hold WAL from these positions on. 0 means unknown.
	ArchivedLSN xlog.LSN `json:"archived_lsn,omitempty"`
	CommandLSN  xlog.LSN `json:"archive_command_lsn,omitempty"`

	LastCopy time.Time `json:"last_copy,omitzero"` // the copy has all that was archived before
	BackupSummary

	CompleteUntil time.Time `json:"complete_until,omitzero"` // the archive has every commit before
	Drained       bool      `json:"drained,omitempty"`       // the primary is stopped, and all its WAL is archived
	Failure       string    `json:"failure,omitempty"`       // why WAL is not archived, as the last primary said
	Unrestorable  string    `json:"unrestorable,omitempty"`  // why a restore would fail

	Diverged    *archiveapi.Divergence    `json:"diverged,omitempty"`       // why the cluster keeps out of the archive
	LostCommits string                    `json:"lost_commits,omitempty"`   // what only the archive has
	LastLoss    *ArchiveLoss              `json:"last_loss,omitempty"`      // replaced, never changed
	Starts      []archiveapi.ColdStart    `json:"starts,omitempty"`         // replaced, never changed
	Reports     []archiveapi.DamageReport `json:"damage_reports,omitempty"` // replaced, never changed
}

// Unarchived says which commits the archive may lack.
func (x SharedArchiveStatus) Unarchived() string {
	if x.CompleteUntil.IsZero() {
		return "the last commits are not known to be archived"
	}
	return "commits after " + x.CompleteUntil.Local().Format(archiveapi.TimeFormat) + " are not archived"
}

// BackupsNotListed is Shared.Unrestorable until a primary has read the archive. An archive that was in use
// is not known to be damaged then, and counts as failing if a cold start does not explain the wait.
const BackupsNotListed = "the primary has yet to list the backups in the archive"

// BackupSummary describes the restorable backups.
type BackupSummary struct {
	Backups        int       `json:"backups,omitempty"`
	LastBackupID   string    `json:"last_backup_id,omitempty"`
	LastBackup     time.Time `json:"last_backup,omitzero"`
	LastFullBackup time.Time `json:"last_full_backup,omitzero"` // on which the last backup builds
	NextBackup     time.Time `json:"next_backup,omitzero"`
	LastVerified   time.Time `json:"last_verified,omitzero"`
	RestorableFrom time.Time `json:"restorable_from,omitzero"` // the start of the newest range
	Gaps           int       `json:"gaps,omitempty"`
}

// BackupOp is the kind of a request. The values travel between agents.
type BackupOp string

// BackupJob is a running backup, verification or seed.
type BackupJob struct {
	Op   BackupOp       `json:"kind"`
	Node cluster.NodeID `json:"node"`
	archiveapi.Progress
	// ProgramsMB is what PostgreSQL's programs have read and written for it. They report no progress.
	ProgramsMB int64 `json:"programs_mb,omitempty"`
}

// ArchiveLoss records that objects in the archive were deleted or changed. A repair can end the alarm
// within seconds, but it does not bring back earlier restore points, or remove the cause.
type ArchiveLoss struct {
	At       time.Time `json:"at"`
	Text     string    `json:"text"`
	Repaired bool      `json:"repaired,omitempty"` // all that was found missing was uploaded again
}

func (l *ArchiveLoss) warning() string {
	text := fmt.Sprintf("at %s, %s", l.At.UTC().Format("Jan 2 15:04:05 MST"), l.Text)
	if !l.Repaired {
		text += ". Earlier restore points may be gone: see `holdfast backup list`"
	}
	return text + ". Find out what deletes or changes the archive's objects"
}

// lossShownFor is how long status warns of a loss.
const lossShownFor = 24 * time.Hour

// BackupOverview is the archive as the primary last listed it.
type BackupOverview struct {
	Ranges  []RestorableSpan `json:"ranges"`
	Backups []ListedBackup   `json:"backups"` // the newest maxListed, oldest first
}

// RestorableSpan is a period in which every point can be restored.
type RestorableSpan struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
}

// ListedBackup is one backup of an Overview.
type ListedBackup struct {
	ID         string    `json:"id"`
	Finished   time.Time `json:"finished"`
	Restorable bool      `json:"restorable"` // and not in doubt
	Verified   bool      `json:"verified,omitempty"`
}
