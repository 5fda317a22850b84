package backup

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Status describes archiving as one member sees it. The zero value means no archiving.
type Status struct {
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
	Shared
	Job       *Job `json:"job,omitempty"`       // a backup or a seed, or else Verifying
	Verifying *Job `json:"verifying,omitempty"` // which may run beside those

	// Only the primary sets these.
	LagSeconds *float64  `json:"lag_seconds,omitempty"` // age of the oldest write that waits for upload
	LagBytes   int64     `json:"lag_bytes,omitempty"`
	StoredLSN  xlog.LSN  `json:"stored_lsn,omitempty"`
	LastUpload time.Time `json:"last_upload,omitzero"`
	Error      string    `json:"error,omitempty"`
	OnDataDisk bool      `json:"on_data_disk,omitempty"`
}

// Shared is what standbys copy from the primary, so that a successor knows it during an outage.
type Shared struct {
	// Members hold WAL from these positions on. 0 means unknown.
	ArchivedLSN xlog.LSN `json:"archived_lsn,omitempty"`
	CommandLSN  xlog.LSN `json:"archive_command_lsn,omitempty"`

	LastCopy time.Time `json:"last_copy,omitzero"` // the copy has all that was archived before
	Summary

	CompleteUntil time.Time `json:"complete_until,omitzero"` // the archive has every commit before
	Drained       bool      `json:"drained,omitempty"`       // the primary is stopped, and all its WAL is archived
	Failure       string    `json:"failure,omitempty"`       // why WAL is not archived, as the last primary said
	Unrestorable  string    `json:"unrestorable,omitempty"`  // why a restore would fail

	Diverged    *archive.Divergence `json:"diverged,omitempty"`       // why the cluster keeps out of the archive
	LostCommits string              `json:"lost_commits,omitempty"`   // what only the archive has
	LastLoss    *Loss               `json:"last_loss,omitempty"`      // replaced, never changed
	Starts      []archive.ColdStart `json:"starts,omitempty"`         // replaced, never changed
	Reports     []archive.Report    `json:"damage_reports,omitempty"` // replaced, never changed
}

// Summary describes the restorable backups.
type Summary struct {
	Backups        int       `json:"backups,omitempty"`
	LastBackupID   string    `json:"last_backup_id,omitempty"`
	LastBackup     time.Time `json:"last_backup,omitzero"`
	LastFullBackup time.Time `json:"last_full_backup,omitzero"` // on which the last backup builds
	NextBackup     time.Time `json:"next_backup,omitzero"`
	LastVerified   time.Time `json:"last_verified,omitzero"`
	RestorableFrom time.Time `json:"restorable_from,omitzero"` // the start of the newest range
	Gaps           int       `json:"gaps,omitempty"`
}

// Job is a running backup, verification or seed.
type Job struct {
	Op   Op             `json:"kind"`
	Node cluster.NodeID `json:"node"`
	archive.Progress
	// ProgramsMB is what PostgreSQL's programs have read and written for it. They report no progress.
	ProgramsMB int64 `json:"programs_mb,omitempty"`
}

func (j Job) movedSince(before Job) bool {
	return j.Phase != before.Phase || j.Done != before.Done || j.ProgramsMB != before.ProgramsMB
}

// running returns the member's job of this kind, or nil.
func (st Status) running(op Op) *Job {
	for _, j := range []*Job{st.Job, st.Verifying} {
		if j != nil && j.Op == op {
			return j
		}
	}
	return nil
}

// Status returns the current state without any I/O.
func (s *Service) Status() Status {
	s.mu.Lock()
	c, t := s.settings, s.term
	st := Status{
		URL: clusterURL(c.URL, s.Cluster), Location: cmp.Or(c.Location, c.Region), Shared: s.shared, Job: cmp.Or(s.job, s.verifying), Verifying: s.verifying,
		CopyURL: clusterURL(c.CopyTo.URL, s.Cluster), CopyLocation: cmp.Or(c.CopyTo.Location, c.CopyTo.Region),
		InUse: slices.Contains(s.inUse, c.URL), CopyInUse: slices.Contains(s.inUse, c.CopyTo.URL),
	}
	s.mu.Unlock()
	if c.URL != "" {
		st.Recipients = c.recipients
		st.Keep, st.KeepForSeconds = c.policy.Keep, int64(c.policy.KeepFor.Seconds())
	}
	st.Command = s.Postgres.HasArchiveCommand()
	if t != nil && t.settings.URL == c.URL {
		t.describe(&st)
	}
	return st
}

// keepsMore reports whether st retains something in the same archive that other would prune.
func (st Status) keepsMore(other Status) bool {
	forever := func(s Status) bool { return s.Keep == 0 && s.KeepForSeconds == 0 }
	return st.URL == other.URL && !forever(other) && (forever(st) || st.Keep > other.Keep || st.KeepForSeconds > other.KeepForSeconds)
}

// Member is a data member, for Warnings.
type Member struct {
	Name, Zone string
	Status     *Status // nil if it is unreachable
}

// Warnings returns the risks in how a cluster archives. st is the cluster's status.
func Warnings(st Status, members []Member) (warnings []string) {
	var differing, otherPolicy, near []string
	copyIsNear := st.CopyURL == ""
	for _, m := range members {
		if m.Status != nil && (m.Status.URL != st.URL || m.Status.Command != st.Command) {
			differing = append(differing, m.Name)
		} else if m.Status != nil && (m.Status.keepsMore(st) || st.keepsMore(*m.Status) || m.Status.CopyURL != st.CopyURL) {
			otherPolicy = append(otherPolicy, m.Name)
		}
		if inLocation(m.Zone, st.Location) {
			near = append(near, m.Name)
		}
		copyIsNear = copyIsNear || inLocation(m.Zone, st.CopyLocation)
	}
	switch {
	case st.URL == "" && !st.Command:
		warnings = append(warnings, "no archive, so there are no backups: set archive.url in node.yaml on every member")
	case !copyIsNear:
	case len(near) > 0:
		warnings = append(warnings, fmt.Sprintf("the archive is in the same location (%s) as %s: move it, or set archive.copy_to", st.Location, strings.Join(near, ", ")))
	case st.OnDataDisk:
		warnings = append(warnings, "the archive is on the primary's data disk: move it to another location, or set archive.copy_to")
	}
	if !st.LastVerified.IsZero() && time.Since(st.LastVerified) > archive.VerifiedHold && (st.Keep > 0 || st.KeepForSeconds > 0) {
		warnings = append(warnings, "the last verified backup is over 35 days old, and stays until a newer one passes: run `holdfast backup verify`")
	}
	if st.LastLoss != nil && time.Since(st.LastLoss.At) < lossShownFor {
		warnings = append(warnings, st.LastLoss.warning())
	}
	if len(differing) > 0 {
		warnings = append(warnings, "archive.url or archive_command differs on "+strings.Join(differing, ", ")+": a failover would interrupt archiving")
	}
	if len(otherPolicy) > 0 {
		warnings = append(warnings, "archive.keep, keep_for or copy_to differs on "+strings.Join(otherPolicy, ", ")+": make them identical in node.yaml and run `holdfast config reload`")
	}
	return warnings
}

// inLocation reports whether a zone is location or a part of it, as with fsn1-dc14 in fsn1
// and eu-west-1a in eu-west-1.
func inLocation(zone, location string) bool {
	rest, ok := strings.CutPrefix(strings.ToLower(zone), strings.ToLower(location))
	return ok && location != "" && (rest == "" || rest[0] == '-' || len(rest) == 1 && rest[0] >= 'a')
}
