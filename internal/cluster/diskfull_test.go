package cluster

import "testing"

func TestSpaceView(t *testing.T) {
	const ample, low, reserve = SpaceAmple, SpaceLow, SpaceReserve
	a, b, c := Member{"a", 1}, Member{"b", 1}, Member{"c", 1}
	for _, x := range []struct {
		name         string
		mode         Mode
		primary      Member
		own, b, c    Space
		cIsDown      bool
		want         Space
		wantOfMember NodeID
	}{
		{"its own disk", Preferred, a, reserve, ample, ample, false, reserve, "a"},
		{"the disks fill together", Preferred, a, low, low, reserve, false, reserve, "c"},
		{"one standby has other files", Required, a, ample, reserve, ample, false, ample, "a"},
		{"commits need that standby", Required, a, ample, reserve, ample, true, reserve, "b"},
		{"commits can do without standbys", Preferred, a, ample, reserve, reserve, false, ample, "a"},
		{"a standby follows only its own disk", Required, b, low, reserve, reserve, false, low, "a"},
	} {
		m := machine{State: State{cfg: Config{Self: "a"}, pg: Postgres{Space: x.own, End: 90},
			cluster: ClusterState{Primary: x.primary, S: []Member{b, c}, K: 1, Mode: x.mode},
			peers:   []peer{{id: "b", heard: true, hb: Heartbeat{Space: x.b, End: 80}}, {id: "c", heard: !x.cIsDown, hb: Heartbeat{Space: x.c, End: 70}}}}}
		m.disk.Incarnation, m.pg.Incarnation = 1, 1
		if got, want := m.spaceView(), (SpaceView{x.want, x.wantOfMember, 70}); got != want {
			t.Errorf("%s: got %+v, want %+v", x.name, got, want)
		}
	}
}
