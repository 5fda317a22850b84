package api

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func TestExpectedFailover(t *testing.T) {
	timing := cluster.Timing{Suspect: 500 * time.Millisecond, Degrade: 10 * time.Second}
	for want, second := range map[string]*float64{
		"about 1.2s": new(0.0),
		"about 41s, of which c replays WAL for 40s":                       new(40.0),
		"an unknown time: c has WAL to replay, and no speed was measured": nil,
	} {
		s := Status{FailoverReady: true, K: 1, Members: []Member{{Node: "a", Role: RolePrimary, Answers: true},
			{Node: "b", InS: true, Answers: true, ReplaySeconds: new(0.15)}, {Node: "c", InS: true, Answers: true, ReplaySeconds: second},
			{Node: "reader", Answers: true, ReplaySeconds: new(500.0)}}}
		s.EstimateFailover(timing)
		if s.ExpectedFailover.String() != want || (s.Failover().Answer == Yes) != (second != nil) {
			t.Errorf("got %q and %+v, want %q", s.ExpectedFailover, s.Failover(), want)
		}
	}
	s := Status{Members: []Member{{Node: "b", InS: true, Answers: true, ReplaySeconds: new(0.0), MemberReport: MemberReport{Overloaded: "its disk is saturated"}}}}
	s.EstimateFailover(timing)
	if s.ExpectedFailover.String() != "at least 1s, and up to a minute more because b is overloaded" {
		t.Errorf("with an overloaded standby: %s", s.ExpectedFailover)
	}
	s = Status{K: 1, Members: []Member{{Node: "b", Role: RoleStandby, InS: true, Answers: true, ReplaySeconds: new(0.0)}, {}}}
	for _, c := range []struct {
		third Member
		want  string
	}{
		{Member{Role: RoleStandby, Answers: true}, "about 11s"},
		{Member{Role: RoleStandby, Answers: true, SameZone: true}, "about 1s"},
		{Member{Role: RoleStandby}, "about 1s"},
		{Member{Role: RoleWitness, Answers: true}, "about 1s"},
	} {
		s.Members[1], s.ExpectedFailover = c.third, nil
		s.EstimateFailover(timing)
		if s.ExpectedFailover.String() != c.want {
			t.Errorf("beside %+v: %s", c.third, s.ExpectedFailover)
		}
	}
}
