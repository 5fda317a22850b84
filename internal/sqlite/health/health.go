// Package health is what a host says about itself, in /health and to its notifications.
package health

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// Health is the body of /health.
type Health struct {
	Role   string  `json:"role"`
	Epoch  uint64  `json:"epoch"`
	TXID   uint64  `json:"txid"`
	Lag    float64 `json:"lag_seconds"`
	Alarms Alarms  `json:"alarms"`

	// On a primary, some standby would take over. On a standby, this one would.
	FailoverReady  bool   `json:"failover_ready"`
	FailoverReason string `json:"failover_ready_reason,omitempty"`
	// Synchronous says on a primary that commits wait for a standby, and on a standby that they wait for this one.
	Synchronous bool `json:"synchronous"`

	// WaitingFor says why a host with a complete file and no alarm is not healthy yet.
	WaitingFor string `json:"waiting_for,omitempty"`

	Ready     bool        `json:"-"` // a primary's first upload is verified, or a standby's file is complete
	Writable  bool        `json:"-"`
	Restoring bool        `json:"-"` // a standby downloads the whole database, and has met no error
	Relayed   bool        `json:"-"` // a standby has raised bucket_unreachable for a primary that it hears
	Spare     bool        `json:"-"` // only the primary's choice of another standby keeps this one from taking over
	Looping   bool        `json:"-"` // the application keeps exiting
	Primary   string      `json:"-"` // the host that a standby follows
	Standbys  StandbyView `json:"-"` // of a primary
}

func Starting() Health { return Health{Role: replica.RoleStarting, FailoverReason: "it is starting"} }

// Alarms are those that are raised.
type Alarms []replica.Alarm

func (all *Alarms) Raise(name alarm.Kind, cause error) {
	*all = append(*all, replica.Alarm{Name: name, Message: cause.Error()})
}

func (all Alarms) Has(name alarm.Kind) bool {
	return slices.ContainsFunc(all, func(a replica.Alarm) bool { return a.Name == name })
}

func (h *Health) Raise(name alarm.Kind, cause error) { h.Alarms.Raise(name, cause) }

func (h *Health) Has(name alarm.Kind) bool { return h.Alarms.Has(name) }

// Healthy is about this host, so a missing standby or a dead receiver does not count.
func (h *Health) Healthy() bool {
	return h.Ready && h.WaitingFor == "" && !slices.ContainsFunc(h.Alarms, func(a replica.Alarm) bool {
		return a.Name != alarm.SQLiteFailoverNotReady && a.Name != alarm.SQLiteNotifyFailing
	})
}

// StandbyView is what a primary's notifications need to know about the other hosts.
type StandbyView struct {
	Known     bool
	Sightings []replica.Sighting
	Reasons   map[string]string // why each node would not take over by itself
	Reason    string            // why none would
	Alarming  bool              // that is an alarm, or will be after the grace
}
