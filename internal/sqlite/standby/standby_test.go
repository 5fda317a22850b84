package standby

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

func currentStandby() *Standby {
	s := &Standby{Host: &host.Host{Owner: &localfile.Owner{File: &localfile.File{}}}, ready: true, current: time.Now(), assessed: time.Now()}
	s.Automatic, s.MaxLag = true, time.Minute
	return s
}

func TestTakeoverIsNoStall(t *testing.T) {
	for claimed, want := range map[uint64]string{0: replica.AlarmStandby, 2: replica.AlarmNoPrimary} {
		s := currentStandby()
		s.current = time.Now().Add(-time.Hour)
		s.markClaimed(claimed)
		if h := s.health(); len(h.Alarms) != 1 || h.Alarms[0].Name != want {
			t.Errorf("claimed epoch %d: %+v", claimed, h.Alarms)
		}
	}
}

func TestStandbyIsHealthyOnceOthersCountOnIt(t *testing.T) {
	for name, c := range map[string]struct {
		reported bool
		member   string
		promises *replica.Promises
		healthy  bool
	}{
		"before its first report":    {false, "", nil, false},
		"after it":                   {true, "", nil, true},
		"before the first roster":    {true, "b", &replica.Promises{}, false},
		"not in the roster":          {true, "b", &replica.Promises{Roster: []string{"c"}}, false},
		"in the roster":              {true, "b", &replica.Promises{Roster: []string{"b"}}, true},
		"a primary without promises": {true, "b", nil, true},
		"a standby without promises": {true, "", &replica.Promises{}, true},
	} {
		s := currentStandby()
		if c.reported {
			s.MarkReported(replica.RoleStandby)
		}
		s.Upstream.Record(host.PrimaryView{Uncounted: host.Uncounted(replica.Heartbeat{Time: time.Now(), State: replica.Running, Promises: c.promises}, c.member)})
		if h := s.health(); h.Healthy() != c.healthy || (h.WaitingFor == "") != c.healthy || !h.FailoverReady {
			t.Errorf("%s: %+v", name, h)
		}
	}
}
