package api

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func TestExpectedFailover(t *testing.T) {
	older := func(backlog cluster.LSN) *float64 {
		return replaySeconds(&Local{Postgres: cluster.Postgres{Running: true, Replayed: 100, End: 100 + backlog}})
	}
	for want, second := range map[string]*float64{
		"about 1.2s": older(0),
		"about 41s, of which c replays WAL for 40s":                       new(40.0),
		"an unknown time: c has WAL to replay, and no speed was measured": older(50 << 20),
	} {
		s := Status{FailoverReady: true, Members: []Member{{Node: "a", Role: RolePrimary, Answers: true},
			{Node: "b", InS: true, Answers: true, ReplaySeconds: new(0.15)}, {Node: "c", InS: true, Answers: true, ReplaySeconds: second},
			{Node: "reader", Answers: true, ReplaySeconds: new(500.0)}}}
		if s.EstimateFailover(500 * time.Millisecond); s.ExpectedFailover.String() != want || (s.Failover().Answer == Yes) != (second != nil) {
			t.Errorf("got %q and %+v, want %q", s.ExpectedFailover, s.Failover(), want)
		}
	}
	s := Status{Members: []Member{{Node: "b", InS: true, Answers: true, ReplaySeconds: new(0.0), Overloaded: "its disk is saturated"}}}
	if s.EstimateFailover(500 * time.Millisecond); s.ExpectedFailover.String() != "at least 1s, and up to a minute more because b is overloaded" {
		t.Errorf("with an overloaded standby: %s", s.ExpectedFailover)
	}
}
