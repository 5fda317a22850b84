package replica

import "testing"

func TestFailoverReadiness(t *testing.T) {
	for name, c := range map[string]struct {
		change       func(*Heartbeat, *Sighting)
		ready, alarm bool
	}{
		"caught up":          {func(*Heartbeat, *Sighting) {}, true, false},
		"silent":             {func(_ *Heartbeat, s *Sighting) { s.Fresh = false }, false, true},
		"stopped":            {func(_ *Heartbeat, s *Sighting) { s.Role = RoleStopped }, false, true},
		"former primary":     {func(_ *Heartbeat, s *Sighting) { s.Role = RolePrimary }, false, true},
		"an older epoch":     {func(_ *Heartbeat, s *Sighting) { s.Epoch = 1 }, false, true},
		"full disk":          {func(_ *Heartbeat, s *Sighting) { s.Blocker = "no space" }, false, true},
		"follow":             {func(_ *Heartbeat, s *Sighting) { s.Automatic = false }, false, false},
		"without a lease":    {func(b *Heartbeat, _ *Sighting) { b.Link.Lease, b.Automatic = 0, false }, false, false},
		"not current yet":    {func(b *Heartbeat, _ *Sighting) { b.Link.Standby.Current = false }, false, true},
		"another is current": {func(b *Heartbeat, _ *Sighting) { b.Link.Standby.Node = "other" }, false, true},
		"asynchronous":       {func(b *Heartbeat, s *Sighting) { b.Link.Standby, s.Async = Standby{}, true }, true, false},
		"asynchronous spare": {func(b *Heartbeat, s *Sighting) { b.Link.Standby.Node, s.Async = "other", true }, false, true},
		"a standby of 1.1":   {func(b *Heartbeat, s *Sighting) { b.Link.Standby, s.Link, s.Async = Standby{}, 0, true }, false, true},
		"a primary of 1.1":   {func(b *Heartbeat, _ *Sighting) { b.Link.Version = 0 }, false, true},
		"a primary of 1.0":   {func(b *Heartbeat, _ *Sighting) { b.Link, b.FenceAfter = nil, 5 }, false, true},
		"both of 1.1":        {func(b *Heartbeat, s *Sighting) { b.Link.Version, s.Link = 0, 0 }, false, true},
	} {
		beat := Heartbeat{State: Running, Automatic: true, Link: &Link{Version: LinkVersion, Lease: 5, Standby: Standby{Node: "b", Log: "log", Current: true}}}
		s := Sighting{Report: Report{Node: "b", Link: LinkVersion, Role: RoleStandby, Automatic: true, Position: Position{Epoch: 2}}, Fresh: true}
		c.change(&beat, &s)
		if r := Assess(&Epoch{Number: 2}, beat, []Sighting{s}); r.Ready != c.ready || r.Alarm != c.alarm {
			t.Errorf("%s: %+v", name, r)
		}
	}
}
