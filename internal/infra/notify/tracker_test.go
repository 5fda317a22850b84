package notify

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

var hook, uptime = Receiver{ByWebhook, "1"}, Receiver{ByPing, "2"}

// world runs three hosts' trackers, whose clocks are hours apart, against one receiver.
type world struct {
	hosts      [3]*tracker
	elapsed    time.Duration
	faults     []string
	delay      time.Duration
	memory     time.Duration
	silent     []string
	unhealthy  string
	only, text string
	dead, cut  [3]bool // the host is off; it cannot reach the receiver
	hangs      bool    // a host that cannot reach the receiver does not report that
	blind      [3]int  // the number of observations in which a host does not see the faults yet
	attempts   [3]int
	retryAt    [3]time.Time
	got        []string
	dropped    int
}

func newWorld() *world {
	return &world{hosts: [3]*tracker{newTracker(4 * time.Hour), newTracker(4 * time.Hour), newTracker(4 * time.Hour)}}
}

func (w *world) clock(host int) time.Time {
	return time.Unix(1e9, 0).Add(w.elapsed + time.Duration(host*7%5)*time.Hour)
}

// run returns what the receiver got meanwhile.
func (w *world) run(d time.Duration) string {
	w.got = nil
	for end := w.elapsed + d; w.elapsed < end; {
		w.elapsed += Interval
		var reports [3]Report // all look at the same moment, before any has sent
		for i, t := range w.hosts {
			reports[i] = Report{Status{Receivers: []Receiver{hook, uptime}}, t.active(), t.records(w.clock(i)), t.pending()}
			if w.attempts[i] > 0 && !w.hangs {
				reports[i].Failures = []Failure{{Receiver: hook}}
			}
		}
		for i := range w.hosts {
			if !w.dead[i] {
				w.step(i, reports)
			}
		}
	}
	return strings.Join(w.got, ", ")
}

func (w *world) step(i int, reports [3]Report) {
	o := Observation{Silent: w.silent, Only: w.only, Unhealthy: w.unhealthy}
	for _, key := range w.faults {
		o.Faults = append(o.Faults, Fault{Key: key, Text: w.text, Source: "b", Delay: w.delay, Memory: w.memory, Event: key == "event"})
	}
	if w.blind[i] > 0 {
		o.Faults = nil
		w.blind[i]--
	}
	for j, r := range reports {
		if !w.dead[j] && j < i {
			o.Before = append(o.Before, r)
		} else if !w.dead[j] && j > i {
			o.After = append(o.After, r)
		}
	}
	w.dropped += w.hosts[i].observe(w.clock(i), o, []Receiver{hook, uptime})
	for _, to := range []Receiver{hook, uptime} {
		switch notices := w.hosts[i].due(to); {
		case len(notices) == 0 || w.clock(i).Before(w.retryAt[i]):
		case w.cut[i]:
			w.attempts[i]++
			w.retryAt[i] = w.hosts[i].retryAt(to, w.attempts[i], w.clock(i))
		default:
			w.attempts[i] = 0
			w.hosts[i].delivered(to, notices, w.clock(i), fmt.Sprint(i))
			for _, n := range notices {
				w.got = append(w.got, n.Key+" "+string(n.State)+map[bool]string{true: " again"}[n.Repeated]+map[bool]string{true: " untold"}[n.Missed])
			}
		}
	}
}

func (w *world) want(t *testing.T, d time.Duration, want string) {
	t.Helper()
	if got := w.run(d); got != want {
		t.Errorf("until %s: got %q, want %q", w.elapsed, got, want)
	}
}

func sickWorld(faults ...string) *world {
	w := newWorld()
	w.unhealthy, w.faults = "yes", faults
	return w
}

func TestToldOnceRepeatedAndEnded(t *testing.T) {
	w := sickWorld("disk", "event")
	w.want(t, 2*Interval, "event event, disk firing")
	w.want(t, 4*time.Hour-Interval, "")
	w.want(t, time.Minute, "disk firing again")
	w.faults, w.silent = nil, []string{"b"}
	w.want(t, 5*time.Hour, "")
	w.silent = []string{"disk"}
	w.want(t, time.Hour, "")
	w.silent, w.only = nil, "a"
	w.want(t, time.Hour, "")
	w.only = ""
	w.want(t, 3*Interval, "disk resolved")
	w.want(t, 2*time.Hour, "")
}

// A standby stops streaming for a moment in a switchover, and its host loses power soon after.
func TestFaultDoesNotBeginWithEarlierPlannedWork(t *testing.T) {
	fault := Fault{Key: "standby-down/b", Source: "b", Severity: alarm.Warning, Delay: alarm.UsualDelay}
	planned := fault
	planned.Severity, planned.Planned = alarm.Info, "switchover"
	seen := map[rune]Observation{'p': {Faults: []Fault{planned}}, 'F': {Faults: []Fault{fault}}, '?': {Silent: []string{"b"}}, '.': {}}
	for observations, wantSince := range map[string]int{"p.???FFFF": 5, "p????FFFF": 5, "pFFFF": 1, "ppppp?FFFF": 6, "pppppFFFF": 0} {
		tr, began := newTracker(4*time.Hour), time.Unix(1e9, 0)
		var told Notice
		for i, c := range observations {
			now := began.Add(time.Duration(i) * Interval)
			tr.observe(now, seen[c], []Receiver{hook})
			if notices := tr.due(hook); len(notices) > 0 {
				told = notices[0]
				tr.delivered(hook, notices, now, "a")
			}
		}
		if since := int(told.Since.Sub(began) / Interval); told.Severity != alarm.Warning || since != wantSince {
			t.Errorf("%s: a %s since observation %d, want a warning since %d", observations, told.Severity, since, wantSince)
		}
	}
}

func TestBlipIsNotTold(t *testing.T) {
	w := sickWorld("blip")
	w.want(t, Interval, "")
	w.faults = nil
	w.want(t, time.Hour, "")
}

func TestBreaksDoNotCountTowardsTheDelay(t *testing.T) {
	// A letter is one observation: x with the fault, - without it, and ? while its source is silent.
	for observations, want := range map[string]string{
		"x--x":       "",
		"xx-x":       "",
		"x--xx":      "",
		"xxxx":       "down firing",
		"xx????xx":   "down firing",
		"xx-xx":      "down firing",
		"x--x--x--x": "down firing",
	} {
		w, got := sickWorld(), ""
		w.delay = alarm.UsualDelay
		for _, letter := range observations {
			w.faults = map[rune][]string{'x': {"down"}}[letter]
			w.silent = map[rune][]string{'?': {"b"}}[letter]
			got += w.run(Interval)
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", observations, got, want)
		}
		w.faults = nil
		w.want(t, time.Hour, strings.Replace(want, "firing", "resolved", 1))
	}
}

// A fault that has flapped ends only after a long quiet time, which must not join two restarts.
func TestBlipsAfterFlappingAreNotTold(t *testing.T) {
	w := sickWorld()
	w.delay = alarm.UsualDelay
	for range flapEnds {
		for _, w.faults = range [][]string{{"down"}, nil} {
			w.run(time.Minute)
		}
	}
	w.want(t, flapQuiet, "")
	for range 2 {
		w.faults = []string{"down"}
		w.want(t, Interval, "")
		w.faults = nil
		w.want(t, 10*time.Minute, "")
	}
}

func TestSpellsAddUpWithinTheMemory(t *testing.T) {
	for apart, want := range map[time.Duration]int{30 * time.Second: flapEnds + 1, 3 * time.Minute: 0} {
		w, got := sickWorld(), ""
		w.delay, w.memory = alarm.UsualDelay, 2*time.Minute
		for range 100 {
			w.faults = []string{"bucket"}
			got += w.run(Interval)
			w.faults = nil
			got += w.run(apart)
		}
		got += w.run(time.Hour)
		if strings.Count(got, "firing") != want || strings.Count(got, "resolved") != want {
			t.Errorf("%s apart: got %q, want %d incidents", apart, got, want)
		}
	}
}

func TestSecondBlipWithinTheMemoryIsTold(t *testing.T) {
	w := sickWorld("application")
	w.memory = 2 * time.Minute
	w.want(t, Interval, "")
	w.faults = nil
	w.want(t, time.Minute, "")
	w.faults = []string{"application"}
	w.want(t, Interval, "application firing")
}

func TestAnotherHostTakesOver(t *testing.T) {
	w := sickWorld("disk")
	w.cut[0], w.cut[1] = true, true
	w.want(t, 30*time.Second, "disk firing")
	w.cut[0], w.cut[1], w.dead[2] = false, false, false
	w.want(t, time.Minute, "")
	w.faults, w.dead[0], w.dead[2] = nil, true, true
	w.want(t, time.Minute, "disk resolved")
	w.dead[0], w.dead[2] = false, false
	w.want(t, time.Hour, "")
}

// A host that has just started sees a fault later than the others, so their turns can coincide.
func TestHostsThatSeeAFaultAtDifferentTimesTellItOnce(t *testing.T) {
	const delays = 6
	for n := range delays * delays * delays {
		blind := [3]int{n % delays, n / delays % delays, n / delays / delays}
		for cut := range 7 { // a bit for each host, and never all three
			w := sickWorld("disk")
			w.blind, w.cut = blind, [3]bool{cut&1 != 0, cut&2 != 0, cut&4 != 0}
			if got := w.run(time.Minute); got != "disk firing" {
				t.Errorf("blind for %v, cut off %v: got %q", blind, w.cut, got)
			}
		}
	}
}

func TestAHostThatNeverDeliversHoldsNothingBack(t *testing.T) {
	w := sickWorld("disk")
	w.cut[0], w.hangs = true, true
	w.want(t, 30*time.Second, "disk firing")
	w.want(t, time.Hour, "")
}

func TestReceiverOutage(t *testing.T) {
	for outage, want := range map[time.Duration]string{10 * time.Minute: "disk resolved untold", 2 * time.Hour: ""} {
		w := sickWorld("disk")
		w.cut = [3]bool{true, true, true}
		w.run(time.Minute)
		w.faults = nil
		w.run(outage)
		w.cut = [3]bool{}
		w.want(t, time.Minute, want)
		if (w.dropped > 0) != (want == "") {
			t.Errorf("after %s, %d were dropped", outage, w.dropped)
		}
	}
}

func TestFlappingIsNoFlood(t *testing.T) {
	for _, period := range []time.Duration{Interval, 20 * time.Second, time.Minute, 10 * time.Minute} {
		w, messages := sickWorld(), 0
		for w.elapsed < 3*time.Hour {
			for _, w.faults = range [][]string{{"disk"}, nil} {
				w.run(period)
				messages += len(w.got)
			}
		}
		if messages == 0 || messages > 2*flapEnds+int(w.elapsed/(flapQuiet/3)) {
			t.Errorf("period %s: %d messages", period, messages)
		}
		w.want(t, flapQuiet+time.Minute, "disk resolved")
	}
}

func TestRelapseOfAFlappingFault(t *testing.T) {
	w := sickWorld()
	for range flapEnds + 1 {
		for _, w.faults = range [][]string{{"disk"}, nil} {
			w.run(time.Minute)
		}
	}
	w.want(t, 5*time.Minute, "")
	w.faults = []string{"disk"}
	w.want(t, time.Minute, "disk firing")
}

func TestPing(t *testing.T) {
	w := newWorld()
	for _, change := range []func(){func() {}, func() { w.dead[0] = true }} {
		change()
		w.run(10 * time.Minute)
		if len(w.got) != 20 {
			t.Errorf("%d pings in 10 minutes", len(w.got))
		}
	}
	w.unhealthy = "no backup"
	w.want(t, time.Hour, "")
}

// Whatever fails in between, the receiver's last word on each fault is true in the end.
func TestLastWordIsTrue(t *testing.T) {
	for seed := range uint64(100) {
		r, w, last := rand.New(rand.NewPCG(seed, 0)), sickWorld(), map[string]string{}
		run := func(d time.Duration) {
			w.run(d)
			for _, text := range w.got {
				last[strings.Fields(text)[0]] = strings.Fields(text)[1]
			}
		}
		for range 30 {
			switch host, key := r.IntN(3), fmt.Sprint(r.IntN(3)); r.IntN(4) {
			case 0:
				w.dead[host] = !w.dead[host]
			case 1:
				w.cut[host] = !w.cut[host]
			case 2:
				w.faults = slices.DeleteFunc(w.faults, func(k string) bool { return k == key })
			case 3:
				w.faults = slices.Compact(slices.Sorted(slices.Values(append(w.faults, key))))
			}
			run(time.Duration(1+r.IntN(8)) * Interval)
		}
		w.dead, w.cut = [3]bool{}, [3]bool{}
		run(flapQuiet + 2*time.Minute)
		for _, key := range []string{"0", "1", "2"} {
			if (last[key] == "firing") != slices.Contains(w.faults, key) {
				t.Errorf("seed %d: the last word on %s is %q, and the faults are %v", seed, key, last[key], w.faults)
			}
		}
	}
}

func TestAnEndNamesWhatWasTold(t *testing.T) {
	tr, now := newTracker(time.Hour), time.Unix(1e9, 0)
	var last Notice
	for _, node := range []string{"a", "a", "c", "", "", "", ""} {
		var o Observation
		if node != "" {
			o.Faults = []Fault{{Key: "key", Node: node, Text: node}}
		}
		now = now.Add(Interval)
		tr.observe(now, o, []Receiver{hook})
		if due := tr.due(hook); len(due) > 0 {
			last = due[0]
			tr.delivered(hook, due, now, "host")
		}
	}
	if last.State != Resolved || last.Node != "a" || last.Text != "a" {
		t.Errorf("the last notice is %+v", last)
	}
}

func TestAnotherCauseIsToldAFewTimes(t *testing.T) {
	w := sickWorld("disk")
	w.text = "900 MB are free"
	w.want(t, time.Minute, "disk firing")
	w.text = "1.1 GB are free"
	w.want(t, 10*time.Minute, "")
	for i, cause := range []string{"timeout", "refused", "timeout", "refused", "timeout"} {
		w.text = cause
		w.want(t, 2*time.Minute, map[bool]string{true: "disk firing again"}[i < maxChanges])
	}
}

func TestReplacedReceiverHearsOnlyWhatLasts(t *testing.T) {
	w := sickWorld("disk", "event")
	w.want(t, 2*Interval, "event event, disk firing")
	next := Receiver{ByWebhook, "next"}
	w.hosts[0].inherit([]Receiver{hook}, []Receiver{next})
	if got := w.hosts[0].due(next); len(got) != 1 || got[0].Key != "disk" {
		t.Errorf("got %+v", got)
	}
}
