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

// The primary had seen 100 of timeline 2 confirmed, and then its directory went back.
func TestGoesOnWithout(t *testing.T) {
	history := []Branch{{Timeline: 1}, {Timeline: 2, Fork: 10}}
	endingAt := func(end LSN) Postgres { return Postgres{History: history, End: end} }
	for name, c := range map[string]struct {
		next []Branch
		own  Postgres
		want bool
	}{
		"it is still the primary":                 {nil, Postgres{}, true},
		"the standbys went back too":              {[]Branch{{Timeline: 3, Fork: 80}}, endingAt(80), true},
		"a standby had the commits":               {[]Branch{{Timeline: 3, Fork: 100}}, endingAt(80), false},
		"a standby had more than it wrote again":  {[]Branch{{Timeline: 3, Fork: 120}}, endingAt(110), false},
		"a standby got what it wrote again":       {[]Branch{{Timeline: 3, Fork: 110}}, endingAt(110), true},
		"a standby got a part of that":            {[]Branch{{Timeline: 3, Fork: 105}}, endingAt(110), true},
		"it went back to an abandoned timeline 1": {[]Branch{{Timeline: 3, Fork: 100}}, Postgres{History: history[:1], End: 110}, false},
		"a person gave the commits up":            {[]Branch{{Timeline: 3, Fork: 110, Forced: true}}, endingAt(110), false},
	} {
		r := ClusterState{Chain: append(history[:2:2], c.next...)}
		if got := r.GoesOnWithout(Sighting{Timeline: 2, LSN: 100}, c.own); got != c.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}
