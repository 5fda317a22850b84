package change

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func list(version uint64, members string) cluster.Membership {
	m := state(members, "", cluster.Preferred, 1).Membership
	m.Version = version
	return m
}

func side(name cluster.NodeID, l Lineage, m cluster.Membership) Side {
	return Side{cluster.Identity{Name: name}, l, m}
}

func TestMeet(t *testing.T) {
	old, blank, restored := Lineage{Born: 1}, Lineage{Born: 2}, Lineage{Born: 2, HadData: true}
	grown := side("b", old, list(3, "abc"))
	for what, c := range map[string]struct {
		m    Meeting
		want Outcome
	}{
		"blank founder":            {Meeting{Ours: side("a", blank, list(0, "a")), Theirs: grown}, Yield},
		"members with the data":    {Meeting{Ours: grown, Theirs: side("a", blank, list(9, "ab"))}, Ignore},
		"founder restored again":   {Meeting{Ours: side("a", restored, list(0, "a")), Theirs: grown}, Yield},
		"joined the blank founder": {Meeting{Ours: side("x", blank, list(2, "ax")), Theirs: side("a", old, list(3, "abc"))}, Withdraw},
		"replaced on every host":   {Meeting{Ours: grown, Theirs: side("a", restored, list(0, "abc"))}, Yield},
		"missed a join":            {Meeting{Ours: side("a", old, list(0, "ab")), Theirs: grown, HasVoter: true}, Adopt},
		"blank host":               {Meeting{Ours: side("a", Lineage{}, list(0, "a")), Theirs: grown}, Adopt},
		"during initdb":            {Meeting{Ours: side("a", Lineage{}, list(0, "a")), Theirs: grown, HasVoter: true}, Yield},
		"stale sole voter":         {Meeting{Ours: side("a", old, list(0, "a")), Theirs: grown, HasVoter: true, SoleVoter: true}, Yield},
		"peer without a state":     {Meeting{Ours: side("a", blank, list(0, "a")), Theirs: side("b", Lineage{}, grown.Members), HasVoter: true, SoleVoter: true}, Yield},
		"sole voter and a learner": {Meeting{Ours: side("a", old, list(0, "a")), Theirs: grown, Logged: grown.Members, HasVoter: true, SoleVoter: true}, Adopt},
	} {
		if got := Meet(c.m); got != c.want {
			t.Errorf("%s: outcome %d, want %d", what, got, c.want)
		}
	}
}

func TestExactlyOneLineageGivesWay(t *testing.T) {
	lists := []string{"a", "ab", "abc", "bc", "abx"}
	for _, x := range lists {
		for _, y := range lists {
			for flags := range 4 {
				p, q := side("a", Lineage{1, flags&1 != 0}, list(1, x)), side("b", Lineage{2, flags&2 != 0}, list(5, y))
				if (Meet(Meeting{Ours: p, Theirs: q}) == Ignore) == (Meet(Meeting{Ours: q, Theirs: p}) == Ignore) {
					t.Errorf("%+v and %+v", p, q)
				}
			}
		}
	}
}

func TestExactlyOneForkGivesWay(t *testing.T) {
	grow := func(second int64, joins string) cluster.Membership {
		r := state("a", "", cluster.Preferred, 1)
		for i, name := range names(joins) {
			expect(t, "join", Admit(&r, host(name, ""), cluster.Membership{}, time.Unix(second+int64(i), 0)), "")
		}
		return r.Membership
	}
	l, first := Lineage{Born: 1}, grow(10, "bc")
	dropped, recovered := first, grow(50, "b")
	dropped.Joins, recovered.RecoveredAt = nil, 1
	for what, c := range map[string]struct {
		ours, theirs Side
		want, other  Outcome
	}{
		"one history":          {side("b", l, grow(10, "b")), side("c", l, first), Adopt, Ignore},
		"same hosts":           {side("b", l, grow(50, "bc")), side("c", l, first), Yield, Ignore},
		"prefix":               {side("b", l, grow(50, "b")), side("c", l, first), Yield, Ignore},
		"longer fork":          {side("a", l, grow(50, "xyz")), side("c", l, first), Yield, Ignore},
		"only in the fork":     {side("x", l, grow(50, "x")), side("a", l, first), Withdraw, Ignore},
		"not yet cloned":       {side("b", Lineage{}, grow(50, "b")), side("c", l, first), Yield, Ignore},
		"list without lineage": {side("a", l, grow(50, "x")), side("c", Lineage{}, first), Ignore, Ignore},
		"older agent":          {side("b", l, grow(10, "b")), side("c", l, dropped), Adopt, Ignore},
		"recovery":             {side("b", l, first), side("a", l, recovered), Adopt, Ignore},
	} {
		got, other := Meet(Meeting{Ours: c.ours, Theirs: c.theirs}), Meet(Meeting{Ours: c.theirs, Theirs: c.ours})
		if got != c.want || other != c.other {
			t.Errorf("%s: outcomes %d and %d, want %d and %d", what, got, other, c.want, c.other)
		}
	}
}

func TestARepeatedJoinKeepsItsDate(t *testing.T) {
	r := state("a", "", cluster.Preferred, 1)
	for second := range int64(2) {
		expect(t, "join", Admit(&r, host("b", "1"), cluster.Membership{}, time.Unix(1+second, 0)), "")
	}
	if got := r.Membership.Joins; !slices.Equal(got, []cluster.Join{{Number: 2, At: 1e6}}) {
		t.Errorf("joins %v", got)
	}
}

func TestLineageIsTheTimeOfInitdb(t *testing.T) {
	system := fmt.Sprint(uint64(1700000000)<<32 | 250000<<12 | 77)
	if l := LineageOf(cluster.ClusterState{}, system); l != (Lineage{Born: 1700000000250000}) {
		t.Errorf("%+v", l)
	}
}

func TestTheLaterRecoveryWins(t *testing.T) {
	last, pg := state("abc", "bc", cluster.Preferred, 1), cluster.Postgres{History: []cluster.Branch{{Timeline: 1}}}
	recoverAt := func(from cluster.ClusterState, name cluster.NodeID, second int64) cluster.ClusterState {
		return Recovered(from, Survivor{Host: host(name, ""), Postgres: pg}, time.Unix(second, 0))
	}
	twice, later := recoverAt(recoverAt(last, "b", 10), "b", 5).Membership, recoverAt(last, "c", 20).Membership
	if !later.After(twice) || twice.After(later) || !twice.After(recoverAt(last, "b", 10).Membership) {
		t.Errorf("%+v and %+v", twice, later)
	}
	if now, never := FormerContacts(later, time.Unix(21, 0)), FormerContacts(later, time.Unix(20, 1).Add(formerContactTime)); len(now) != 2 || never != nil {
		t.Errorf("contacts %v, and later %v", now, never)
	}
}

func TestConsent(t *testing.T) {
	pg := cluster.Postgres{Exists: true, Incarnation: 1, History: []cluster.Branch{{Timeline: 1}}, End: 100, Replayable: 100}
	shown := Survey{Self: "c", Voter: 3, Postgres: pg, Last: state("abc", "bc", cluster.Preferred, 1), Peers: []Peer{{Name: "a"}, {Name: "b"}}}
	for refusal, change := range map[string]func(*Survey){
		"":                  func(s *Survey) { s.Peers[0] = Peer{Name: "a", Agent: true, Blank: true} },
		"needs no recovery": func(s *Survey) { s.Peers[0].Quorum = true },
		"should elect":      func(s *Survey) { s.Peers[0].Voter = 1 },
		"c is streaming":    func(s *Survey) { s.Postgres.Upstream = "a" },
		"b is streaming":    func(s *Survey) { s.Peers[1].Postgres.Upstream = "a" },
		"may accept writes": func(s *Survey) { s.Peers[0].Listening = true },
		"as a primary":      func(s *Survey) { s.Peers[0].Postgres = cluster.Postgres{Running: true, Primary: true} },
		"recovering":        func(s *Survey) { s.Peers[0].Recovering = true },
		"newer member list": func(s *Survey) { s.Peers[0].MovedOn = true },
		"has returned":      func(s *Survey) { s.Peers[0].Agent = true },
		"has changed":       func(s *Survey) { s.Postgres.End = 99 },
		"later WAL": func(s *Survey) {
			s.Peers[0].Postgres = pg
			s.Peers[0].Postgres.End, s.Peers[0].Postgres.Replayable = 101, 101
		},
	} {
		s := shown
		s.Peers = slices.Clone(s.Peers)
		change(&s)
		expect(t, refusal, ConsentFor(shown).Check(s), refusal)
	}
}

func TestDecideStartup(t *testing.T) {
	for want, others := range map[Startup][][]Founder{
		Bootstrap: {nil, {{}, {Voter: 1, Last: 1}}},
		Wait:      {{{}, {Silent: "timed out"}}, {{Voter: 1, Last: 2}}},
		Refuse:    {{{}, {Objection: "had a database"}}},
		Rejoin:    {{{Silent: "timed out"}, {Version: 1}}, {{HasData: true}}},
		Finish:    {{{Voter: 1, Last: 2, Unwritten: true}}},
	} {
		for _, o := range others {
			if got, why := DecideStartup(cluster.Membership{}, o, ""); got != want {
				t.Errorf("%+v: %d (%s), want %d", o, got, why, want)
			}
		}
	}
}

func TestLeaveWithLearnersAndLostData(t *testing.T) {
	r := state("abcd", "b", cluster.Preferred, 1)
	r.Nodes[3].Voter = 0
	expect(t, "stopped learner", CheckLeave(r, "d", present("ab")), "")
	expect(t, "dead voter", CheckLeave(r, "c", present("ab")), "")
	expect(t, "blank primary", CheckLeave(r, "c", append(present("b"), cluster.Member{Node: "a"})), "only copy")
}
