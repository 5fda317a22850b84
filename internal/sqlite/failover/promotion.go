package failover

import (
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// Promotion is the outcome of a promotion.
type Promotion struct {
	Epoch      uint64           `json:"epoch"`
	Parent     replica.Position `json:"parent"`
	OldHost    string           `json:"old_host"`
	Lossless   bool             `json:"lossless"`           // the old primary stopped and uploaded every commit, or Synchronous holds without Ungated
	Sealed     bool             `json:"sealed"`             // it stopped, and its file has refused every later one
	Through    time.Time        `json:"replicated_through"` // later commits of the old primary are missing
	MaxLoss    float64          `json:"max_loss_seconds"`   // from Through to the start of the new epoch
	Seconds    float64          `json:"seconds"`
	Fenced     bool             `json:"fenced"`     // the old application is known to have stopped
	Supervised bool             `json:"supervised"` // this host has started an application
	// Synchronous says that the old primary has failed, and that a standby's log had every acknowledged commit of its application.
	Synchronous bool `json:"synchronous"`
	// Ungated is when a program last committed without waiting for that standby, if that was shortly before the failure.
	// Nothing then proves that no commit was lost.
	Ungated time.Time `json:"ungated_commit_at,omitzero"`
	// KeptLog is the path or URL of a commit log that could not be verified. It was left out, unless AppliedLog is set.
	KeptLog    string `json:"kept_log,omitempty"`
	AppliedLog bool   `json:"applied_unverified_log,omitempty"`
	NoLog      bool   `json:"no_log_to_apply,omitempty"` // although a person has asked for that

	// FilesKept says that this host has every file beside the databases that the old primary's application had closed.
	FilesKept bool `json:"files_kept"`
	Directory bool `json:"directory,omitempty"` // otherwise those files are not replicated
	// MissingFiles were being written or sent when the old primary failed, or the bucket has lost them.
	MissingFiles []string `json:"missing_files,omitempty"`

	// Silence says why that application, which runs, has not answered its health URL in time.
	Silence string `json:"application_error,omitempty"`

	Last      replica.Heartbeat `json:"-"` // of the old primary
	Probation bool              `json:"-"` // the database goes back if the application fails at once
	Crashed   time.Time         `json:"-"` // when the old primary stopped, if that was because its application failed
}

// KeptBySynchronous says what a Synchronous promotion is known to have kept.
func (p Promotion) KeptBySynchronous() string {
	if p.Ungated.IsZero() {
		return fmt.Sprintf("Every acknowledged commit of the application on %s was kept. The last commits of other programs, such as a cron job without `holdfast sqlite exec`, may be only in its file.", p.OldHost)
	}
	return fmt.Sprintf("Every commit that waited for the standby was kept. A program on %s committed without waiting as late as %s, so its last commits may be only in that host's file.",
		p.OldHost, p.Ungated.Format(time.TimeOnly+" MST"))
}

// LogFate says what became of a commit log that could not be verified, or is empty.
func (p Promotion) LogFate() string {
	switch {
	case p.AppliedLog:
		return "The commit log of holdfast 1.1 was applied, and the result passed the integrity check. That check cannot see a wrong value, so check your latest data."
	case p.NoLog:
		return "There was no commit log to apply."
	case p.KeptLog != "":
		return fmt.Sprintf("The commit log could not be verified, so it was left out. It is kept in %s.", p.KeptLog)
	}
	return ""
}

// FileLoss says in a sentence what this host may lack of the files beside the databases, or is empty.
func (p Promotion) FileLoss() string {
	const mostNamed = 10
	switch n := len(p.MissingFiles); {
	case n > mostNamed:
		return fmt.Sprintf("%d files are missing or out of date, such as %q. The log names each. Those that were whole come back when %s returns.", n, p.MissingFiles[:mostNamed], p.OldHost)
	case n > 0:
		return fmt.Sprintf("These files are missing or out of date: %q. Those that were whole come back when %s returns.", p.MissingFiles, p.OldHost)
	case p.FilesKept:
		return ""
	case !p.Directory:
		return fmt.Sprintf("Files beside the database are not replicated, and stay on %s. To cover them, name the directory.", p.OldHost)
	case p.Lossless:
		return fmt.Sprintf("Some files beside the databases may be only on %s: it could not read them, or has them behind a symbolic link.", p.OldHost)
	}
	return "The same holds for the files beside the databases."
}
