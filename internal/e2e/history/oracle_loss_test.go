package history

import (
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

const (
	amnesiac        = "amnesiac"
	archiveDiverged = "archive-diverged"
	commitsInDoubt  = "commits-in-doubt"
)

// lossAlarms say that data is lost, or may be. No operation makes the last four true.
var lossAlarms = []string{amnesiac, archiveDiverged, commitsInDoubt, "commits-lost", "data-went-back", "data-set-aside", "rows-lost"}

// admission lets one of those alarms be up in a period.
type admission struct {
	kind   string
	member string // whom the alarm is about; empty for the whole cluster
	period
}

// admissions record when the history has made an alarm about lost data true.
type admissions struct {
	mu  sync.Mutex
	all []admission
}

// admit accepts an alarm from now until the step has ended.
func (a *admissions) admit(kind, member string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.all = append(a.all, admission{kind, member, since(time.Now())})
}

// admitRevert precedes the boot of a member from an image.
func (a *admissions) admitRevert(m *member) {
	a.admit(amnesiac, m.Name())
	a.admit(commitsInDoubt, m.Name())
}

// endStep ends the admissions, except those of members that amnesiac still names in a healthy cluster.
func (a *admissions) endStep(healthy api.Status) {
	var named []string
	for _, m := range healthy.Members {
		named = append(named, amnesiacsIn(m.Alarms[amnesiac])...)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for i, x := range a.all {
		lingers := x.kind == amnesiac && slices.Contains(named, x.member)
		if x.to.IsZero() && !lingers {
			a.all[i].to = time.Now()
		}
	}
}

var amnesiacNames = regexp.MustCompile(`restored\): (\w+(?:, \w+)*)`)

func amnesiacsIn(text string) []string {
	match := amnesiacNames.FindStringSubmatch(text)
	if match == nil {
		return nil
	}
	return strings.Split(match[1], ", ")
}

// cover reports whether an alarm that a node had within p is true of every member that it is about.
func (a *admissions) cover(kind, node, text string, p period) bool {
	about := []string{node}
	if kind == amnesiac { // the Raft leader raises it
		about = amnesiacsIn(text)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, name := range about {
		admits := func(x admission) bool { return x.kind == kind && (x.member == "" || x.member == name) && x.overlaps(p) }
		if !slices.ContainsFunc(a.all, admits) {
			return false
		}
	}
	return len(about) > 0
}

// checkLossAlarm is the part of oracle 4 that forbids a false report of lost data.
func (h *history) checkLossAlarm(kind, node, text string, p period) {
	if !slices.Contains(lossAlarms, kind) {
		return
	}
	if !h.admissions.cover(kind, node, text, p) {
		failf(toldOnce, "at %s, nothing had made the alarm %s on %s true: %s", p.to.Format(clock), kind, node, text)
	}
	h.excuse(alarmUp(kind), text)
}

// checkLossInStatus judges a status that was read within p.
func (h *history) checkLossInStatus(s api.Status, p period) {
	for _, m := range s.Members {
		for kind, text := range m.Alarms {
			h.checkLossAlarm(string(kind), m.Node, text, p)
		}
	}
}

// checkLossInMessages judges each report by the time at which its fault was first seen.
func (h *history) checkLossInMessages() {
	for _, m := range h.inbox.all() {
		for _, e := range m.Events {
			if e.State != notify.Resolved {
				h.checkLossAlarm(string(e.Kind), e.Node, e.Text, h.beginning(e))
			}
		}
	}
}

func TestAdmissions(t *testing.T) {
	const lost = "lost flushed WAL (disk ignores fsync, or a snapshot was restored): "
	var a admissions
	want := func(covered bool, kind, node, text string, at time.Time) {
		t.Helper()
		if a.cover(kind, node, text, period{at, at}) != covered {
			t.Errorf("%s on %s (%s): want %t", kind, node, text, covered)
		}
	}
	before, after := time.Now().Add(-time.Minute), time.Now().Add(time.Minute)
	a.admit(amnesiac, "b")
	a.admit(commitsInDoubt, "b")
	a.admit(archiveDiverged, "")
	want(true, amnesiac, "a", lost+"b", after)
	want(false, amnesiac, "a", lost+"b", before)
	want(false, amnesiac, "b", lost+"b, c", after)
	want(false, amnesiac, "b", "nobody", after)
	want(true, commitsInDoubt, "b", "", after)
	want(false, commitsInDoubt, "a", "", after)
	want(true, archiveDiverged, "c", "", after)
	want(false, "data-went-back", "b", "", after)

	a.endStep(api.Status{Members: []api.Member{{Node: "a", Alarms: alarm.Active{amnesiac: lost + "b"}}}})
	want(true, amnesiac, "a", lost+"b", after)
	want(false, archiveDiverged, "c", "", after)
	a.endStep(api.Status{})
	want(false, amnesiac, "a", lost+"b", after)
}
