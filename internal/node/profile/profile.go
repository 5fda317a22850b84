// Package profile derives every failure detection timeout from the `profile` key of node.yaml.
package profile

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// GuardWait is how long a guard waits for the next agent. The other members have elected
// another primary by then.
const GuardWait = 2 * time.Second

// Profile is the source of every failure detection timer.
type Profile struct {
	base quorum.Timers
	// Patience is added to each timer that takes silence for a failure. Heartbeats and
	// retries keep their pace, so recovery is no slower once a failure is detected.
	Patience time.Duration
}

// toleratedPause is how long any host may pause under the profile `patient`.
const toleratedPause = 3 * time.Second

// Of returns the profile that c names.
func Of(c *config.Node) Profile {
	switch c.Profile {
	case config.ProfileFast:
		return Profile{base: quorum.FastTimers()}
	case config.ProfilePatient:
		// Peers drop their connections to a paused host, and a dial may be pending when it resumes.
		return Profile{base: quorum.DefaultTimers(), Patience: toleratedPause + transport.DialTimeout*3/2}
	}
	return Profile{base: quorum.DefaultTimers()}
}

// RaftTimers returns Raft's timeouts, before any allowance for a slow disk.
func (p Profile) RaftTimers() quorum.Timers { return p.base.Extend(p.Patience) }

// GuardTimeout is how long a primary may run without an agent.
func (p Profile) GuardTimeout() time.Duration { return GuardWait + p.Patience }

// Timing returns the core's timers on a host where an fsync takes flush. Remove and Degrade
// start after Suspect, and Grace after a failed probe, so they need no patience of their own.
func (p Profile) Timing(flush time.Duration, c config.Timing) cluster.Timing {
	degrade, _ := time.ParseDuration(c.Degrade) // validated by config
	remove, _ := time.ParseDuration(c.Remove)
	unit, silence := p.base.Widen(flush).Heartbeat, p.RaftTimers().Widen(flush).Heartbeat
	return cluster.Timing{
		Heartbeat: p.base.Pulse(), // peers expect it, however slow this disk is
		Suspect:   silence,
		SelfFence: max(4*unit, 3*silence), // outlasts the loss of the Raft leader
		Remove:    max(remove, 2*unit), Degrade: max(degrade, 2*unit),
		Stall: 6*unit + p.Patience,
		Veto:  4 * unit, Grace: 2 * unit, Steady: 2 * unit, Retry: unit,
		Handover: 10*unit + p.Patience, BackupStop: 6*unit + p.Patience,
		Spare: 24 * time.Hour,
	}
}
