package patching

import (
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	older, newer = "17.5-1", "17.6-1"
	tonight      = "2027-02-11 02:00-04:00 UTC"
	lastNight    = "2027-02-10 02:00-04:00 UTC"
)

// scene is a healthy cluster in its window. Its primary a and its standbys b and c are offered a release.
type scene struct {
	Facts
	a, b, c *Report
}

func newScene(t *testing.T) *scene {
	waiting := Report{Installed: older, Offered: newer}
	s := &scene{a: new(waiting), b: new(waiting), c: new(waiting)}
	s.Facts = Facts{Now: at(t, "2027-02-11 03:00 +00"), SparesHost: true,
		Members: []Member{{"a", Primary, true, s.a}, {"b", Standby, true, s.b}, {"c", Standby, true, s.c}}}
	return s
}

func (s *scene) noon() { s.Now = s.Now.Add(9 * time.Hour) }

func patched(reports ...*Report) {
	for _, r := range reports {
		r.Installed = newer
	}
}

func installed(r *Report) { r.Installed, r.Begun, r.Replaced = newer, true, true }

func failed(r *Report, in string) { r.Begun, r.Failed, r.FailedIn = true, "broken", in }

func TestDecide(t *testing.T) {
	for _, c := range []struct {
		name           string
		edit           func(*scene)
		next, obstacle string
	}{
		{"no release", func(s *scene) { patched(s.a, s.b, s.c) }, "", ""},
		{"no release and no health", func(s *scene) { patched(s.a, s.b, s.c); s.Unhealthy = "down" }, "", ""},
		{"a standby first", func(*scene) {}, "b install", ""},
		{"a read replica before it", func(s *scene) { s.Members[2].Role = Reader }, "c install", ""},
		{"outside the window", (*scene).noon, "", ""},
		{"restart", func(s *scene) { installed(s.b) }, "b restart", ""},
		{"verify before the next", func(s *scene) { patched(s.c); s.c.Begun = true }, "c verify", ""},
		{"verify only a running server", func(s *scene) { patched(s.c); s.c.Begun, s.Members[2].Serves = true, false }, "", ""},
		{"the next standby", func(s *scene) { patched(s.b) }, "c install", ""},
		{"the primary last", func(s *scene) { patched(s.b, s.c) }, "a switch-over", ""},
		{"replaced by hand", func(s *scene) { patched(s.a, s.b, s.c); s.c.Replaced = true }, "c restart", ""},
		{"replaced by hand at noon", func(s *scene) { patched(s.a, s.b, s.c); s.c.Replaced = true; s.noon() }, "", ""},
		{"promoted half-way", func(s *scene) { installed(s.a) }, "b install", ""},
		{"promoted half-way, at noon", func(s *scene) { installed(s.a); patched(s.b, s.c); s.noon() }, "", ""},

		{"a late restart", func(s *scene) { installed(s.c); s.noon() }, "c restart", ""},
		{"a late repair", func(s *scene) { installed(s.c); s.c.Incomplete = true; s.noon() }, "c install", ""},
		{"no late start", func(s *scene) { s.c.Begun = true; s.noon() }, "", ""},
		{"no restart beside a member that is down", func(s *scene) { installed(s.b); s.Unhealthy = "down" }, "", "down"},
		{"repair of the member that is down", func(s *scene) {
			s.b.Begun, s.b.Incomplete, s.Members[1].Serves, s.Unhealthy = true, true, false, "down"
		}, "b install", ""},

		{"its own announcement", func(s *scene) { s.b.Working = true }, "b install", ""},
		{"another's announcement", func(s *scene) { s.b.Working, s.c.Working = true, true }, "", ""},

		{"off", func(s *scene) { s.Window = "off" }, "", "is off"},
		{"off half-way", func(s *scene) { installed(s.b); s.Window = "off" }, "", "is off"},
		{"an invalid window", func(s *scene) { s.Window = "nightly" }, "", "is invalid"},
		{"no spare host", func(s *scene) { s.SparesHost = false }, "", "cannot spare a host"},
		{"paused", func(s *scene) { s.Paused = true }, "", "paused"},
		{"paused at noon", func(s *scene) { s.Paused = true; s.noon() }, "", "paused"},
		{"an operation", func(s *scene) { s.Operation = "rollback" }, "", "rollback"},
		{"a deploy on one host", func(s *scene) { s.c.Operation = "deploy" }, "", "deploy"},
		{"unhealthy", func(s *scene) { s.Unhealthy = "down" }, "", "down"},
		{"consent stops the first step", func(s *scene) { s.Consent = "unlogged" }, "", "unlogged"},
		{"no consent without a switchover", func(s *scene) { patched(s.a); s.Consent = "unlogged" }, "b install", ""},
		{"an agent of 1.1", func(s *scene) { s.Members[0].Report = nil }, "", "a runs an older holdfast"},
		{"a member that cannot install", func(s *scene) { s.a.Unable = "is on hold" }, "", "a is on hold"},
		{"one that need not", func(s *scene) { patched(s.c); s.c.Unable = "is on hold" }, "b install", ""},
		{"a mirror that lags", func(s *scene) { s.c.Offered = older }, "", "apt offers 17.5-1 on c"},
		{"lists of different ages at noon", func(s *scene) { s.noon(); s.c.Offered, s.b.OfferedSince = older, s.Now }, "", ""},
		{"and after a whole window", func(s *scene) { s.noon(); s.c.Offered, s.b.OfferedSince = older, s.Now.Add(-day) }, "", "apt offers"},

		{"a failure stops the others", func(s *scene) { failed(s.c, tonight) }, "", "failed on c"},
		{"and itself", func(s *scene) { installed(s.b); s.b.Incomplete = true; failed(s.b, tonight) }, "", "failed on b"},
		{"also at noon", func(s *scene) { installed(s.b); failed(s.b, tonight); s.noon() }, "", "failed on b"},
		{"the same standby tries again", func(s *scene) { failed(s.c, lastNight) }, "c install", ""},
		{"a primary does not", func(s *scene) { failed(s.a, lastNight) }, "", "failed on a"},
		{"only a check ends a failure", func(s *scene) { patched(s.c); failed(s.c, lastNight) }, "c verify", "failed on c"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newScene(t)
			c.edit(s)
			d := Decide(s.Facts)
			next := strings.TrimSpace(d.Next.Member + " " + string(d.Next.Action))
			if next != c.next || !strings.Contains(d.Obstacle, c.obstacle) || c.obstacle == "" && d.Obstacle != "" {
				t.Errorf("got %q and the obstacle %q, want %q and %q", next, d.Obstacle, c.next, c.obstacle)
			}
			slices.Reverse(s.Members)
			if again := Decide(s.Facts); again.Next != d.Next {
				t.Errorf("the order of the members changes the step to %+v", again.Next)
			}
		})
	}
}

func TestDueStaysDuringARollout(t *testing.T) {
	s := newScene(t)
	s.b.OfferedSince, s.a.OfferedSince = at(t, "2027-02-10 15:00 +00"), s.Now
	patched(s.b)
	if got := Decide(s.Facts).Due; !got.Equal(at(t, "2027-02-11 04:00 +00")) {
		t.Errorf("got %s", got)
	}
}
