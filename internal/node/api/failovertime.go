package api

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// electionAndPromotion is a generous time for the steps of a failover other than detection and replay.
const electionAndPromotion = 500 * time.Millisecond

// FailoverTime is how long writes would stop if the primary's host failed now.
type FailoverTime struct {
	Seconds       *float64 `json:"seconds"`                  // nil if it is unknown
	ReplaySeconds float64  `json:"replay_seconds,omitempty"` // the part that Standby spends on replay
	Standby       string   `json:"standby,omitempty"`        // the slowest synchronous standby, or one whose time is unknown
	Overloaded    string   `json:"overloaded,omitempty"`     // a synchronous standby whose load would add to Seconds
}

// replaySeconds returns how long a standby needs for the WAL that it has, or nil if that is unknown.
func replaySeconds(l *Local) *float64 {
	if l.Replay == nil {
		return nil
	}
	return l.Replay.Seconds
}

// EstimateFailover sets ExpectedFailover. Any synchronous standby may have the most WAL and win the
// election, so the slowest counts.
func (s *Status) EstimateFailover(timing cluster.Timing) {
	fixed := timing.Suspect + electionAndPromotion
	if s.successorWouldWait() {
		fixed += timing.Degrade
	}
	for _, m := range s.Members {
		if !m.InS || !m.Answers || m.Role == RolePrimary {
			continue
		}
		if m.ReplaySeconds == nil {
			s.ExpectedFailover = &FailoverTime{Standby: m.Node}
			return
		}
		if t := s.ExpectedFailover; t == nil || *m.ReplaySeconds > t.ReplaySeconds {
			total := math.Ceil(10*(fixed.Seconds()+*m.ReplaySeconds)) / 10
			s.ExpectedFailover = &FailoverTime{Seconds: &total, ReplaySeconds: *m.ReplaySeconds, Standby: m.Node}
		}
	}
	if i := slices.IndexFunc(s.Members, func(m Member) bool { return m.InS && m.Role != RolePrimary && m.Overloaded != "" }); i >= 0 && s.ExpectedFailover != nil {
		s.ExpectedFailover.Overloaded = s.Members[i].Node
	}
}

// successorWouldWait reports whether the next primary would have too few standbys, and another
// member that might become one. Without such a member it degrades at once.
func (s *Status) successorWouldWait() bool {
	ready, alive := 0, 0
	for _, m := range s.Members {
		if !m.Answers || m.Role != RoleStandby {
			continue
		}
		alive++
		if m.InS || m.SameZone {
			ready++
		}
	}
	return ready-1 < s.K && alive > 1
}

// String completes "A failover would take".
func (t FailoverTime) String() string {
	switch {
	case t.Seconds == nil:
		return fmt.Sprintf("an unknown time: %s has WAL to replay, and no speed was measured", t.Standby)
	case t.Overloaded != "":
		return fmt.Sprintf("at least %s, and up to a minute more because %s is overloaded", roundSeconds(*t.Seconds), t.Overloaded)
	case t.ReplaySeconds < 1:
		return "about " + roundSeconds(*t.Seconds)
	}
	return fmt.Sprintf("about %s, of which %s replays WAL for %s", roundSeconds(*t.Seconds), t.Standby, roundSeconds(t.ReplaySeconds))
}

func roundSeconds(seconds float64) string {
	d := time.Duration(seconds * float64(time.Second))
	if d < 10*time.Second {
		return d.Round(100 * time.Millisecond).String()
	}
	return d.Round(time.Second).String()
}
