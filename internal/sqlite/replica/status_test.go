package replica

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

func TestStatusOfAnEmptiedPrefix(t *testing.T) {
	ctx := t.Context()
	beat := func(r *Replica) error { return r.WriteHeartbeat(ctx, 2, Heartbeat{State: Running}, time.Minute) }
	report := func(epoch uint64) func(*Replica) error {
		return func(r *Replica) error {
			return r.WriteReport(ctx, Report{Node: "n", Role: RoleStandby, Position: Position{Epoch: epoch}})
		}
	}
	for name, c := range map[string]struct {
		write func(*Replica) error
		alarm bool
	}{
		"the primary's next heartbeat":  {beat, true},
		"a standby's next report":       {report(2), true},
		"nothing":                       {func(*Replica) error { return nil }, false},
		"a host before the first epoch": {report(0), false},
		"a first epoch that is starting": {func(r *Replica) error {
			return errors.Join(writeRecord(ctx, r, epochKey(2), &Epoch{Version: formatVersion, Database: "d", Number: 2}), beat(r))
		}, false},
	} {
		r, _ := fixture(t)
		for _, o := range must(r.List(ctx, "", "")) {
			check(t, r.Delete(ctx, o.Key))
		}
		check(t, c.write(r))
		s, err := r.Status(ctx, false)
		alarm := err == nil && len(s.Alarms) == 1 && s.Alarms[0].Name == alarm.SQLiteUnrestorable && strings.Contains(s.Alarms[0].Message, "emptied")
		if alarm != c.alarm || errors.Is(err, ErrEmpty) == c.alarm || s.Healthy || s.Restorable || s.FailoverReady {
			t.Errorf("%s: %+v, %v", name, s, err)
		}
	}
}
