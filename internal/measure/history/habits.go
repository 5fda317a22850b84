package history

import (
	"maps"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
)

const (
	// A statement is slower if its calls take slowerFactor times as long, and that adds slowerShare of a session.
	// grownFactor suffices if its work has grown by that too, and half as long again if it has begun to spill.
	slowerFactor, grownFactor, slowerShare = 5, 3, 0.1
	// A surge has surgeFactor times the usual calls, or more traffic from one statement alone. It has at least surgeRate a second, and most are of one.
	surgeFactor, surgeRate = 10, 500
	// A statement is heavy if it has heavyShare of the time, the pages or the WAL, and keeps heavyLoad of a session busy or writes heavyWAL bytes a second.
	heavyShare, heavyLoad, heavyWAL = 0.4, 0.2, 2 << 20
	// trafficFactor is the growth of all calls that counts as more traffic.
	trafficFactor = 2.5

	// habitCalls make a statement's mean time known.
	habitCalls = 10
	// A habit follows the last habitTime. It follows a tenth as fast while the statement is unusual, which so stays an incident for long.
	habitTime, unusualWeight = 10 * time.Minute, 0.1
	mostHabits               = 2000
)

// habits remember how long each statement takes, and how many calls there are.
type habits struct {
	last       time.Time // of the totals
	statements map[string]habit
	all        tempo
}

// habit has sums that fade.
type habit struct {
	calls, ms float64
	work      work
	tempo     tempo
	seen      time.Time
	// latest is the statement in the window of seen, and its rate.
	latest Statement
	rate   float64
	// onset is the beginning of the windows in which the statement has been unusual, or zero.
	onset  time.Time
	slower bool
}

// tempo is a rate of calls that fades.
type tempo struct{ calls, seconds float64 }

func (p tempo) rate() float64 { return p.calls / max(p.seconds, 1) }

func (p tempo) with(calls, seconds, weight float64) tempo {
	seconds = min(seconds, habitTime.Seconds())
	kept := 1 - weight*seconds/habitTime.Seconds()
	return tempo{kept*p.calls + weight*calls, kept*p.seconds + weight*seconds}
}

func (h *habit) learn(s Statement, weight float64, now time.Time) {
	kept := 1 - weight*min(now.Sub(h.seen), diagnose.WindowLength).Seconds()/habitTime.Seconds()
	h.calls, h.ms, h.work = kept*h.calls+weight*s.Calls, kept*h.ms+weight*s.Ms, h.work.times(kept).plus(workOf(s.Usage).times(weight))
}

// A suspect is a statement of one window, beside its habit.
type suspect struct {
	Statement
	onset           time.Time
	rate, usualRate float64 // calls a second
	usualMs         float64 // 0 if it has no habit
	usual, now      work    // of one call
	slower, risen   bool    // its calls take longer; it runs far more often than the others do
}

func (s suspect) addedS() float64 { return (s.MeanMs() - s.usualMs) * s.Calls / 1000 }

func (s suspect) session() diagnose.Session {
	return diagnose.Session{User: s.Role, Database: s.Database, Statement: s.Text}
}

// worksMore reports whether the statement is slower by itself, and not only for the load around it.
func (s suspect) worksMore() bool { return s.slower && s.now.outgrows(s.usual) }

// departures are the ways in which a window differs from the habits.
type departures struct {
	slower          []suspect // those that add the most time come first
	heavy, surge    *suspect
	allS            float64 // the time of all statements
	rate, usualRate float64 // of all calls
}

func (d departures) moreTraffic() bool {
	return d.usualRate >= 1 && d.rate >= trafficFactor*d.usualRate
}

// standsOut reports whether one statement makes a window worth a verdict, however light the load is.
func (d departures) standsOut() bool {
	if d.heavy != nil && d.heavy.risen && d.heavy.rate*d.heavy.MeanMs()/1000 >= leastLoad {
		return true
	}
	return len(d.slower) > 0 && d.slower[0].addedS() >= d.allS/3
}

// departures learns from a window.
func (h *habits) departures(w diagnose.Window) (d departures) {
	set := statementSet{}
	var all Statement
	for _, u := range w.Statements {
		if u.Calls > 0 && !diagnose.IsPoolStatement(u.Text) {
			set.addOne(Statement{Usage: u})
			all.add(Statement{Usage: u})
		}
	}
	if all.Calls == 0 && w.Evidence.Load().Peak > 0 { // the reading was skipped, and the next one has these calls
		return d
	}
	seconds := w.To.Sub(w.From).Seconds()
	if !h.last.IsZero() {
		seconds = max(w.To.Sub(h.last).Seconds(), seconds)
	}
	h.last = w.To
	if h.statements == nil || len(h.statements) > mostHabits {
		h.forget(w.To)
	}
	d.allS, d.rate, d.usualRate = all.Ms/1000, all.Calls/seconds, h.all.rate()
	for _, s := range set.costliest() {
		x := h.compare(s, all, w, seconds)
		if x.slower {
			d.slower = append(d.slower, x)
		}
		if isHeavy(s, all, seconds) && (d.heavy == nil || x.risen && !d.heavy.risen) {
			d.heavy = &x
		}
		multiplied := d.rate >= surgeFactor*d.usualRate || x.risen && d.moreTraffic()
		if h.all.seconds > 0 && multiplied && d.rate >= surgeRate && 2*s.Calls > all.Calls {
			d.surge = &x
		}
	}
	slices.SortStableFunc(d.slower, func(x, y suspect) int { return int(1000 * (y.addedS() - x.addedS())) })
	weight := 1.0
	if d.surge != nil || d.moreTraffic() {
		weight = unusualWeight * min(max(d.usualRate, 1)/d.rate*surgeFactor, 1)
	}
	h.all = h.all.with(all.Calls, seconds, weight)
	return d
}

func isHeavy(s, all Statement, seconds float64) bool {
	works := s.Ms/1000 >= heavyLoad*seconds && (s.Ms >= heavyShare*all.Ms || s.Pages > 0 && s.Pages >= heavyShare*all.Pages)
	return works || s.WALBytes >= heavyWAL*seconds && s.WALBytes >= heavyShare*all.WALBytes
}

// compare sets a statement beside its habit, and updates that. seconds is the time that its calls are from.
func (h *habits) compare(s, all Statement, w diagnose.Window, seconds float64) suspect {
	usual := h.statements[s.Text]
	x := suspect{Statement: s, rate: s.Calls / seconds, usualRate: usual.tempo.rate(), now: workOf(s.Usage).times(1 / s.Calls)}
	if usual.calls >= habitCalls {
		x.usualMs, x.usual = usual.ms/usual.calls, usual.work.times(1/usual.calls)
		enough := s.MeanMs() >= slowerFactor*x.usualMs || s.MeanMs() >= grownFactor*x.usualMs && x.now.outgrows(x.usual) ||
			s.MeanMs() >= 1.5*x.usualMs && grew(x.usual.tempPages, x.now.tempPages)
		x.slower = enough && x.addedS() >= slowerShare*seconds
	}
	others, usualOthers := (all.Calls-s.Calls)/seconds, h.all.rate()-x.usualRate
	hasHabits := h.all.calls >= habitCalls*habitCalls
	stands := isHeavy(s, all, seconds) || x.rate >= surgeRate && 2*s.Calls > all.Calls
	x.risen = hasHabits && stands && x.rate >= slowerFactor*x.usualRate*max(others/max(usualOthers, 1)/2, 1)

	switch {
	case !x.slower && !x.risen:
		usual.onset = time.Time{}
	case usual.onset.IsZero() || x.slower && !usual.slower:
		usual.onset = w.From
	}
	x.onset, usual.slower = usual.onset, x.slower
	weight := 1.0
	if x.slower {
		weight = unusualWeight * min(x.usualMs/s.MeanMs()*slowerFactor, 1)
	}
	usual.learn(s, weight, w.To)
	if !usual.seen.IsZero() {
		seconds = max(seconds, w.To.Sub(usual.seen).Seconds())
	}
	// A new statement began somewhere in its first window, which so says nothing about its rate.
	if isNew := hasHabits && usual.seen.IsZero(); !isNew && (!x.risen || w.To.Sub(usual.onset) > habitTime) {
		usual.tempo = usual.tempo.with(s.Calls, seconds, 1)
		if seconds < adjacent.Seconds() { // a rate that has done no harm twice is usual
			usual.tempo.calls = max(usual.tempo.calls, min(x.rate, usual.rate)*usual.tempo.seconds)
		}
	}
	usual.seen, usual.latest, usual.rate = w.To, s, x.rate
	h.statements[s.Text] = usual
	return x
}

// adopt takes a rate of all calls as usual, because the server has coped with it.
func (h *habits) adopt(rate float64) { h.all.calls = rate * h.all.seconds }

// fallen returns the statements whose calls a second have halved since a moment, and fallen by at least that much.
func (h *habits) fallen(least float64, since time.Time) (all []suspect) {
	for _, usual := range h.statements {
		s := suspect{Statement: usual.latest, usualRate: usual.tempo.rate()}
		if usual.seen.Equal(h.last) {
			s.rate = usual.rate
		}
		if usual.seen.After(since) && usual.tempo.seconds >= 2*diagnose.WindowLength.Seconds() && s.usualRate-s.rate >= max(least, s.rate) {
			all = append(all, s)
		}
	}
	return all
}

// forget drops the statements that have not run lately, or all if that is not enough.
func (h *habits) forget(now time.Time) {
	maps.DeleteFunc(h.statements, func(_ string, s habit) bool { return now.Sub(s.seen) > habitTime || s.calls < habitCalls })
	if h.statements == nil || len(h.statements) > mostHabits/2 {
		h.statements = map[string]habit{}
	}
}
