// Package undojob runs `holdfast undo` and `holdfast database restore`. The command talks to a worker,
// which an agent starts on the member that holds the restored copies. The worker reaches the primary
// through a tunnel between the agents. Packages undo and dbrestore do the work in SQL.
package undojob

import (
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/dbrestore"
	"github.com/holdfast-db/holdfast/internal/postgres/undo"
)

// version is that of the messages, which are lines of JSON. A worker that ignored a new option could do harm, so it must match.
const version = 1

// Order is the command's first message. Its second is true, to carry the plan out. Anything else ends the worker.
type Order struct {
	Version     int
	AgeIdentity []byte   // in place of archive.age_identity_file
	AcceptLoss  []string // see archiveapi.Losses

	// One of these is set.
	Undo     *undo.Request
	Database *dbrestore.Request

	Review bool              // send the undo as SQL
	Target archiveapi.Target // for Database
}

// Plan has the field that belongs to the order.
type Plan struct {
	Undo     *undo.Plan      `json:",omitempty"`
	Database *dbrestore.Plan `json:",omitempty"`
}

// event is a message of the worker.
type event struct {
	Progress *archiveapi.Progress `json:",omitempty"`
	Review   []byte               `json:",omitempty"`
	Question *Plan                `json:",omitempty"`

	// These end the job. An error may come with the plan that explains it.
	Outcome *Plan  `json:",omitempty"`
	Error   *Error `json:",omitempty"`
	Notice  string `json:",omitempty"` // for a notification
}

func (e event) isLast() bool { return e.Outcome != nil || e.Error != nil }

// Error is a failure of the worker.
type Error struct {
	Text    string
	Refused bool // nothing has changed, and a repetition would fail again
	Kind    api.FailureKind
}

func (e *Error) Error() string { return e.Text }
