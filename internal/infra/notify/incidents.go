package notify

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// This file makes the tracker tell a cause and its symptoms together, and end them together.

const (
	// symptomsWithin is how long after its cause a symptom may begin. A later one has another cause.
	symptomsWithin = 5 * time.Minute
	// aftermath is how long symptoms may outlast their cause before they count as faults of their own.
	aftermath = time.Minute
)

// link sets each episode's cause, and keeps an incident from ending before its last part.
func (t *tracker) link() {
	all := slices.SortedFunc(maps.Values(t.episodes), func(a, b *episode) int { return cmp.Or(a.began().Compare(b.began()), cmp.Compare(a.Key, b.Key)) })
	roots := t.findCauses(all)
	if t.retireEndedCauses() {
		roots = t.findCauses(all)
	}
	for i, e := range all {
		root := all[roots[i]]
		if root == e {
			e.explained = e.explained && !e.last.Equal(t.now)
			continue
		}
		if root.lasted.Before(t.now) {
			e.orphanedAt = t.now
		}
		e.explained = e.explained || t.wasTold(root.Key)
		if !e.Event && e.lasted.After(root.doubted) {
			root.doubted = e.lasted
		}
	}
	for i, e := range all {
		root := all[roots[i]]
		writesResume := e.Blocks&alarm.Writes != 0 && root.last.Equal(t.now) // that is news by itself
		if !writesResume && !e.Event && root.doubted.After(e.doubted) {
			e.doubted = root.doubted
		}
	}
}

func (t *tracker) sees(e *episode) bool { return e.last.Equal(t.now) }

// findCauses sets each episode's Cause, and returns its index. A fault that lasts is a better cause than one that has gone.
func (t *tracker) findCauses(all []*episode) []int {
	weight := func(i int) int {
		if !t.sees(all[i]) {
			return -1
		}
		return all[i].Severity.Rank()
	}
	roots := rootsOf(len(all), weight, func(cause, symptom int) bool { return t.explains(all[cause], all[symptom]) })
	for i, e := range all {
		e.Cause = ""
		if roots[i] != i {
			e.Cause = all[roots[i]].Key
		}
	}
	return roots
}

// retireEndedCauses splits an incident that gets worse after its cause has gone. A message about it
// would repeat that cause's advice, and what was true of the data at that time.
func (t *tracker) retireEndedCauses() (found bool) {
	for _, symptom := range t.episodes {
		root := t.episodes[symptom.Cause]
		if root == nil || t.sees(root) || !t.sees(symptom) || !t.worsensForAny(symptom) {
			continue
		}
		for _, e := range t.episodes {
			if (e == root || e.Cause == root.Key) && !t.sees(e) {
				e.retiredAt, found = t.now, true
			}
		}
	}
	return found
}

func (t *tracker) worsensForAny(symptom *episode) bool {
	for k, r := range t.told {
		if k.key == symptom.Cause && r.Firing && t.worsens(k.to, symptom) {
			return true
		}
	}
	return false
}

// began is when the episode's latest spell began. One that flaps has several.
func (e *episode) began() time.Time {
	if e.backAt.After(e.first) {
		return e.backAt
	}
	return e.first
}

func (t *tracker) explains(cause, symptom *episode) bool {
	present := cause.last.Equal(t.now) || t.wasTold(cause.Key) && t.now.Sub(cause.lasted) < aftermath
	timely := func(began time.Time) bool {
		lead, afterEnd := began.Sub(cause.began()), began.After(cause.last) && !cause.last.IsZero()
		return lead >= -alarm.UsualDelay-Interval/2 && (lead <= symptomsWithin || afterEnd)
	}
	retired := cause.retiredAt.After(cause.last) && !symptom.last.Before(cause.retiredAt)
	nextHost := cause.Planned != "" && cause.Kind == symptom.Kind && symptom.began().After(cause.last) && !cause.last.IsZero()
	hidden := symptom.Event && symptom.Planned == "" && !t.sees(cause) // it would be told under RESOLVED
	if retired || nextHost || hidden {
		return false
	}
	inTime := timely(symptom.began()) || timely(symptom.severeSince) || timely(symptom.orphanedAt)
	return present && inTime && t.seen.Explains != nil && t.seen.Explains(cause.Fault, symptom.Fault)
}

// wasTold reports whether a receiver takes a fault for lasting.
func (t *tracker) wasTold(key string) bool {
	for k, r := range t.told {
		if k.key == key && r.Firing {
			return true
		}
	}
	return false
}

// incidentNotices returns what a receiver has yet to learn about a cause and its symptoms. Once the
// cause is told, a new symptom waits for the next message, unless it makes things worse.
func (t *tracker) incidentNotices(to Receiver, cause *episode) []Notice {
	head, due := t.notice(to, cause)
	var lasting, events, ended []Notice
	worse, happened := false, false
	for _, key := range slices.Sorted(maps.Keys(t.episodes)) {
		e := t.episodes[key]
		if e.Cause != cause.Key {
			continue
		}
		_, known := t.told[recordKey{to, key}]
		switch n, news := t.notice(to, e); {
		case e.Event && !known:
			events, happened = append(events, n), happened || news && cause.last.Equal(t.now)
		case n.State == Resolved && news:
			ended = append(ended, n)
		case !e.Event && e.last.Equal(t.now):
			n.Changed = false
			lasting, worse = append(lasting, n), worse || news && t.sees(cause) && t.worsens(to, e)
		}
	}
	switch told := t.told[recordKey{to, cause.Key}].Firing; {
	case due && head.State == Resolved:
		return slices.Concat([]Notice{head}, events, ended)
	case due, told && (worse || happened):
		head.Worse = head.Worse || told && worse
		return slices.Concat([]Notice{head}, lasting, events, ended)
	case told:
		return ended
	}
	return nil
}

// worsens reports whether a symptom is more severe than all that was told of its incident, or
// blocks a verdict that held until now.
func (t *tracker) worsens(to Receiver, symptom *episode) bool {
	worst, blocked := alarm.Info, alarm.Verdicts(0)
	for _, e := range t.episodes {
		r := t.told[recordKey{to, e.Key}]
		if !r.Firing || e.Key != symptom.Cause && e.Cause != symptom.Cause {
			continue
		}
		blocked |= r.Fault.Blocks
		if r.Fault.Severity.Rank() > worst.Rank() {
			worst = r.Fault.Severity
		}
	}
	return symptom.Severity.Rank() > worst.Rank() || symptom.Planned == "" && symptom.Blocks&^blocked != 0
}
