package failover

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// Promotion is the outcome of a promotion.
type Promotion struct {
	Epoch      uint64           `json:"epoch"`
	Parent     replica.Position `json:"parent"`
	OldHost    string           `json:"old_host"`
	Lossless   bool             `json:"lossless"`           // the old primary stopped and uploaded every commit, or Synchronous holds
	Sealed     bool             `json:"sealed"`             // it stopped, and its file has refused every later one
	Through    time.Time        `json:"replicated_through"` // later commits of the old primary are missing
	MaxLoss    float64          `json:"max_loss_seconds"`   // from Through to the start of the new epoch
	Seconds    float64          `json:"seconds"`
	Fenced     bool             `json:"fenced"`     // the old application is known to have stopped
	Supervised bool             `json:"supervised"` // this host has started an application
	// Synchronous says that the old primary has failed, and that a standby's log had every acknowledged commit of its application.
	Synchronous bool `json:"synchronous"`

	// Silence says why that application, which runs, has not answered its health URL in time.
	Silence string `json:"application_error,omitempty"`

	Last      replica.Heartbeat `json:"-"` // of the old primary
	Probation bool              `json:"-"` // the database goes back if the application fails at once
	Crashed   time.Time         `json:"-"` // when the old primary stopped, if that was because its application failed
}
