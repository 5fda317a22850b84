package faults

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster/patching"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

func TestWaitingReleaseIsToldOnce(t *testing.T) {
	due, report := time.Now(), &patching.Report{}
	s := api.Status{Members: []api.Member{{Node: "a", MemberReport: api.MemberReport{Packages: report}}},
		Patching: &patching.Decision{Version: "17.6-1", Pending: []string{"a"}, Obstacle: "it cannot spare a host", Due: due}}
	for after, want := range map[time.Duration]bool{-time.Minute: false, time.Minute: true, 24*time.Hour + time.Minute: false} {
		if isPatchDue(s, due.Add(after)) != want {
			t.Errorf("after %s: want %t", after, want)
		}
	}
	if f := patchWaiting(s); !f.Event || f.Key != "patch-waiting/17.6-1" || f.Text != "PostgreSQL 17.6-1 waits on a, because it cannot spare a host" {
		t.Errorf("got %+v", f)
	}
	report.Failed = "broken"
	if isPatchDue(s, due) {
		t.Error("a failure is told twice")
	}
}
