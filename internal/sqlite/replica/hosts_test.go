package replica

import "testing"

func TestFailoverReadiness(t *testing.T) {
	for name, c := range map[string]struct {
		change       func(*Heartbeat, *Sighting)
		ready, alarm bool
	}{
		"caught up":       {func(*Heartbeat, *Sighting) {}, true, false},
		"silent":          {func(_ *Heartbeat, s *Sighting) { s.Fresh = false }, false, true},
		"stopped":         {func(_ *Heartbeat, s *Sighting) { s.Role = RoleStopped }, false, true},
		"former primary":  {func(_ *Heartbeat, s *Sighting) { s.Role = RolePrimary }, false, true},
		"an older epoch":  {func(_ *Heartbeat, s *Sighting) { s.Epoch = 1 }, false, true},
		"full disk":       {func(_ *Heartbeat, s *Sighting) { s.Blocker = "no space" }, false, true},
		"follow":          {func(_ *Heartbeat, s *Sighting) { s.Automatic = false }, false, false},
		"without a lease": {func(b *Heartbeat, _ *Sighting) { b.FenceAfter, b.Automatic = 0, false }, false, false},
		"not on the roster": {func(b *Heartbeat, _ *Sighting) {
			b.Promises = &Promises{Lease: 5, Roster: []string{"other"}}
		}, false, true},
	} {
		beat := Heartbeat{State: Running, FenceAfter: 5, Automatic: true}
		s := Sighting{Report: Report{Role: RoleStandby, Automatic: true, Position: Position{Epoch: 2}}, Fresh: true}
		c.change(&beat, &s)
		if r := Assess(&Epoch{Number: 2}, beat, []Sighting{s}); r.Ready != c.ready || r.Alarm != c.alarm {
			t.Errorf("%s: %+v", name, r)
		}
	}
}
