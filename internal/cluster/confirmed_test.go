package cluster

import "testing"

func TestLostConfirmed(t *testing.T) {
	first := Branch{Timeline: 1}
	for name, c := range map[string]struct {
		history   []Branch
		confirmed Sighting
		forced    bool
		want      bool
	}{
		"confirmed up to the fork":       {[]Branch{first}, Sighting{Timeline: 1, LSN: 100}, false, false},
		"confirmed past the fork":        {[]Branch{first}, Sighting{Timeline: 1, LSN: 101}, false, true},
		"given up by a person":           {[]Branch{first}, Sighting{Timeline: 1, LSN: 101}, true, false},
		"another timeline of the number": {[]Branch{first, {Timeline: 2, Fork: 90}}, Sighting{Timeline: 2, LSN: 95}, false, true},
		"rewound since":                  {[]Branch{first, {Timeline: 2, Fork: 100}}, Sighting{Timeline: 1, LSN: 101}, false, false},
	} {
		r := ClusterState{Chain: []Branch{first, {Timeline: 2, Fork: 100, Forced: c.forced}}}
		if got := r.LostConfirmed(c.confirmed, c.history, 200); got != c.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}
