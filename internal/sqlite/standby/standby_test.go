package standby

import (
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
)

func currentStandby() *Standby {
	s := &Standby{Host: &host.Host{Owner: &localfile.Owner{File: &localfile.File{}}}, ready: true, current: time.Now(), assessed: time.Now()}
	s.Automatic, s.MaxLag, s.Clock = true, time.Minute, func() failover.Instant { return time.Hour }
	s.Receiver = shipping.NewReceiver("", s.Clock)
	return s
}

func TestTakeoverIsNoStall(t *testing.T) {
	for claimed, want := range map[uint64]alarm.Kind{0: alarm.SQLiteStandbyStalled, 2: alarm.SQLiteNoPrimary} {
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
		primary  host.PrimaryView
		healthy  bool
	}{
		"before its first report":     {false, host.PrimaryView{}, false},
		"before it has read a link":   {true, host.PrimaryView{}, true},
		"before the primary names it": {true, host.PrimaryView{Link: &replica.Link{}}, false},
		"beside a lone host":          {true, host.PrimaryView{Alone: true}, false},
	} {
		s := currentStandby()
		if c.reported {
			s.MarkReported(replica.RoleStandby)
		}
		s.Upstream.Record(c.primary)
		if h := s.health(); h.Healthy() != c.healthy || (h.WaitingFor == "") != c.healthy || h.FailoverReady {
			t.Errorf("%s: %+v", name, h)
		}
	}
}
