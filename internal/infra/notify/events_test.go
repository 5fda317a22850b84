package notify

import (
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func TestKeptEventSurvivesRestarts(t *testing.T) {
	loss := Fault{Key: "failover/2", Kind: "failover", Severity: Critical, Text: "commits are missing", Event: true}
	planned := Fault{Key: "failover/4", Kind: "failover", Severity: Info, Event: true}
	webhook, command := releasedSettings.Receivers()[0], releasedSettings.Receivers()[1]
	for name, c := range map[string]struct {
		ranFor    time.Duration
		told, due []Receiver
	}{
		"before an observation":   {0, nil, []Receiver{webhook, command}},
		"both receivers are down": {time.Minute, nil, []Receiver{webhook, command}},
		"one receiver is down":    {time.Minute, []Receiver{webhook}, []Receiver{command}},
		"told":                    {Interval, []Receiver{webhook, command}, nil},
		"given up":                {retryFor + time.Minute, nil, nil},
	} {
		t.Run(name, func(t *testing.T) {
			file, now := filepath.Join(t.TempDir(), "notifications.json"), time.Now()
			n := releasedNotifier(file, func(string) {})
			observe := func() {
				now = now.Add(Interval)
				n.tracker.observe(now, Observation{Faults: n.sightEvents()}, releasedSettings.Receivers())
			}
			n.Tell(loss, true)
			n.Tell(planned, false)
			for range c.ranFor / Interval {
				observe()
				for _, to := range c.told {
					n.tracker.delivered(to, n.tracker.due(to), now, n.Host)
				}
			}
			for range 2 {
				n.Save()
				n = releasedNotifier(file, func(string) {})
			}
			observe()
			for _, to := range releasedSettings.Receivers() {
				var want []Fault
				if slices.Contains(c.due, to) {
					want = []Fault{loss}
				}
				if got := n.tracker.due(to); !slices.EqualFunc(got, want, func(n Notice, f Fault) bool { return n.Fault == f }) {
					t.Errorf("%s gets %+v, want %+v", to.Channel, got, want)
				}
			}
		})
	}
}
