package faults

import (
	"slices"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// rollingBack returns three sound members, a minute into a rollback.
func rollingBack(phase cluster.RollbackPhase) api.Status {
	s := api.Status{Known: true, Epoch: 2, Primary: "a", Asked: "a", Rollback: &api.Rollback{Phase: phase},
		Planned: []api.Plan{{Kind: api.PlanRollback, Age: time.Minute}},
		Members: []api.Member{
			{Node: "a", Role: api.RolePrimary, Answers: true, Alarms: alarm.Active{}},
			{Node: "b", Role: api.RoleStandby, Answers: true, State: api.StateStreaming},
			{Node: "c", Role: api.RoleStandby, Answers: true, State: api.StateStreaming},
		}}
	s.Open = !s.Rollback.Active()
	return s
}

func TestRollbackAccountsOnlyForItsEffects(t *testing.T) {
	const unready = "failover-not-ready"
	stopping, starting, done, abandoned := cluster.RollbackStopping, cluster.RollbackStarting, cluster.RollbackDone, cluster.RollbackAbandoned
	nothing := func(*api.Status) {}
	down := func(s *api.Status) { s.Members[2].Answers, s.Members[0].Alarms[unready] = false, "text" }
	behind := func(s *api.Status) { s.Members[2].State, s.Members[0].Alarms[unready] = "", "text" }
	twoDown := func(s *api.Status) { s.Members[1].Answers, s.Members[2].Answers = false, false }
	for name, c := range map[string]struct {
		phase         cluster.RollbackPhase
		change        func(*api.Status)
		planned, told []alarm.Kind
	}{
		"writes stop":                {stopping, nothing, []alarm.Kind{alarm.NoWrites}, nil},
		"an agent restarts":          {starting, down, []alarm.Kind{alarm.NoWrites, unready, alarm.MemberDown}, nil},
		"two agents restart":         {starting, twoDown, []alarm.Kind{alarm.NoMajority}, nil},
		"a standby has yet to start": {done, behind, []alarm.Kind{unready, alarm.StandbyDown}, nil},
		"a member stays down":        {done, down, nil, []alarm.Kind{unready, alarm.MemberDown}},
		"two members stay down":      {done, twoDown, nil, []alarm.Kind{alarm.NoMajority}},
		"abandoned for a member":     {abandoned, down, nil, []alarm.Kind{unready, alarm.MemberDown}},
		"writes stop afterwards":     {done, func(s *api.Status) { s.Open = false }, nil, []alarm.Kind{alarm.NoWrites}},
		"it is overdue":              {stopping, func(s *api.Status) { s.Planned[0].Age = time.Hour }, nil, []alarm.Kind{alarm.NoWrites}},
		"the bucket fails": {done, func(s *api.Status) { s.Archive.Failure, s.Members[0].Alarms[alarm.ArchiveFailing] = "denied", "text" },
			nil, []alarm.Kind{alarm.ArchiveFailing}},
		"commits are lost": {starting, func(s *api.Status) { s.Members[0].Alarms["commits-lost"] = "text" },
			[]alarm.Kind{alarm.NoWrites}, []alarm.Kind{"commits-lost"}},
	} {
		s := rollingBack(c.phase)
		c.change(&s)
		var planned, told []alarm.Kind
		for _, f := range Of(s) {
			if f.Planned == string(api.PlanRollback) && f.Severity == alarm.Info {
				planned = append(planned, f.Kind)
			} else if f.Severity != alarm.Info {
				told = append(told, f.Kind)
			}
		}
		if !slices.Equal(planned, c.planned) || !slices.Equal(told, c.told) {
			t.Errorf("%s: %v are planned and %v are told, want %v and %v", name, planned, told, c.planned, c.told)
		}
	}
}

// A rollback fences the primary. As a plan of its own, that would excuse a primary that stays down.
func TestRollbackIsOnePlan(t *testing.T) {
	r := cluster.ClusterState{Primary: cluster.Member{Node: "a"}, Nodes: []cluster.Node{{ID: "a", Fenced: true}, {ID: "b"}},
		Rollback: cluster.Rollback{Phase: cluster.RollbackStopping}}
	var l PlanLog
	now := time.Now()
	l.Update("a", cluster.View{Known: true, ClusterState: r}, map[cluster.NodeID]cluster.Heartbeat{"a": {}, "b": {}}, now)
	if got := l.Plans(now); !slices.Equal(got, []api.Plan{{Kind: api.PlanRollback}}) {
		t.Errorf("the plans are %v", got)
	}
}

func TestRollbackIsTold(t *testing.T) {
	ended := time.Now()
	for _, c := range []struct {
		phase cluster.RollbackPhase
		after time.Duration
		want  bool
	}{{cluster.RollbackDone, time.Minute, true}, {cluster.RollbackDone, 2 * time.Hour, false}, {cluster.RollbackAbandoned, time.Minute, false}} {
		s := rollingBack(c.phase)
		s.Rollback.Since, s.Rollback.Ended, s.Rollback.GivenUp = 7, ended, &api.Position{Timeline: 1, LSN: "0/3000000"}
		told := slices.ContainsFunc(Observe(s, make([]*api.Local, len(s.Members)), Past{}, ended.Add(c.after)).Faults, func(f notify.Fault) bool {
			return f.Key == "rolled-back/7" && f.Event && f.Severity == alarm.Warning
		})
		if told != c.want {
			t.Errorf("%s, after %s: told is %t", c.phase, c.after, told)
		}
	}
}
