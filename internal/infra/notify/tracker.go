package notify

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// Fault is something to tell. Only Text may hold names that users chose.
type Fault struct {
	Key      string         `json:"key"` // equal on all hosts that see this fault
	Kind     alarm.Kind     `json:"kind"`
	Node     string         `json:"node,omitempty"`
	Severity alarm.Severity `json:"severity"`
	Text     string         `json:"text"`    // what is wrong
	Meaning  string         `json:"meaning"` // for the data
	Action   string         `json:"action"`
	Caveat   string         `json:"caveat,omitempty"` // why its end may not be one

	Source string  `json:"source,omitempty"` // whose word can end it; see Observation.Silent
	Event  bool    `json:"event,omitempty"`  // it happened, and has no end
	Except Channel `json:"except,omitempty"` // the channel that this is about

	Cause   string         `json:"cause,omitempty"`   // the key of the fault that explains it; set by this package
	Planned string         `json:"planned,omitempty"` // the work, asked for by a person, that explains it
	Blocks  alarm.Verdicts `json:"blocks,omitempty"`
	Delay   time.Duration  `json:"-"` // see Rule
	Memory  time.Duration  `json:"-"`
}

// figure matches a word with a digit, and the unit after it.
var figure = regexp.MustCompile(`\S*\d\S*( [kMGT]?i?B\b)?`)

// gist is the text without the figures that change while a fault lasts.
func (f Fault) gist() string { return figure.ReplaceAllString(f.Text, "") }

// Observation is one look at the system.
type Observation struct {
	Faults []Fault
	// Explains reports whether one fault can be the cause of another. It is optional.
	Explains func(cause, symptom Fault) bool
	// Silent lists the sources that cannot be asked now, or the keys of single faults. Those faults do not end.
	Silent []string
	// Only, unless it is empty, is the only source that can be asked. A host may not know all others.
	Only string
	// Unhealthy says why the uptime service must not be called. It is empty if all is well.
	Unhealthy string
	// Before and After are the other hosts that notify. Those before this one have the first turn.
	Before, After []Report
}

// Report is what a host shares with the others.
type Report struct {
	Status
	Active  []string  `json:"active,omitempty"` // the keys of the faults that it sees
	Told    []Record  `json:"told,omitempty"`
	Pending []Pending `json:"pending,omitempty"`
}

// Record is the last message about one fault to one receiver.
type Record struct {
	ID      string   `json:"id"`
	To      Receiver `json:"to"`
	Fault   Fault    `json:"fault"`
	Firing  bool     `json:"firing,omitempty"`
	Ends    int      `json:"ends,omitempty"`    // told in a row, each within flapWindow of the last
	Changes int      `json:"changes,omitempty"` // told in a row only because the cause had changed
	// Age replaces a time, because the hosts' clocks may differ.
	Age time.Duration `json:"age_ns"`

	at time.Time
}

// State is what a message says about a fault.
type State string

// The states.
const (
	Firing   State = "firing"
	Resolved State = "resolved"
	Happened State = "event"
)

// Notice is one item of a message.
type Notice struct {
	Fault
	State    State
	Since    time.Time // when this host first saw the fault
	Repeated bool      // it was told before, and still lasts
	Changed  bool      // it is repeated early, because it has another cause now
	Worse    bool      // it is repeated early, because it or a symptom is more severe now
	Missed   bool      // it ended before it could be told
	Flapping bool      // its end will be told only after flapQuiet
}

const (
	// Interval is the time between observations.
	Interval = 5 * time.Second

	pingEvery   = 30 * time.Second
	endQuiet    = Interval * 5 / 2
	changeQuiet = time.Minute
	maxChanges  = 3
	flapEnds    = 3
	flapWindow  = time.Hour
	flapQuiet   = 15 * time.Minute
	retryFor    = time.Hour // after a fault has ended
	retryEvery  = 30 * time.Second
	pingKey     = "ping"
)

// episode is a fault from its first sighting until its end has been told.
type episode struct {
	Fault
	first, last time.Time // sightings
	lasted      time.Time // when it may last have been there
	doubted     time.Time // likewise, or a part of its incident
	absentAt    time.Time // when it was last known not to be there
	sightings   int
	severeSince time.Time     // when its severity last rose
	seenFor     time.Duration // since then, without its breaks
	gistSince   time.Time
	explained   bool      // a fault that was told accounts for it
	backAt      time.Time // when it returned after a pause that would have been an end
	orphanedAt  time.Time // when it last outlasted its cause, so that a later fault may account for it
	retiredAt   time.Time // from then on it explains nothing that lasts, unless it returns
}

// ripe reports whether the fault has lasted for its delay.
func (e *episode) ripe() bool { return e.seenFor > e.Delay-Interval/2 }

// overruns reports whether a planned effect had lasted until the previous observation. Otherwise, an
// unplanned fault with the same key is a new one, and did not begin with the planned work.
func (e *episode) overruns(previous time.Time) bool { return e.ripe() && e.last.Equal(previous) }

type recordKey struct {
	to  Receiver
	key string
}

// tracker decides what to tell whom. It does no I/O and reads no clock.
type tracker struct {
	repeat   time.Duration
	now      time.Time // of the last observation
	seen     Observation
	episodes map[string]*episode
	told     map[recordKey]Record
	dueSince map[recordKey]time.Time
	learned  bool // another host's record has been merged, and is not saved yet
}

func newTracker(repeat time.Duration) *tracker {
	return &tracker{repeat: repeat, episodes: map[string]*episode{}, told: map[recordKey]Record{}, dueSince: map[recordKey]time.Time{}}
}

// merge takes the records that are newer than this host's.
func (t *tracker) merge(now time.Time, records []Record) {
	for _, r := range records {
		r.at = now.Add(-max(r.Age, 0))
		if own, ok := t.told[recordKey{r.To, r.Fault.Key}]; !ok || own.ID != r.ID && r.at.After(own.at) {
			t.told[recordKey{r.To, r.Fault.Key}] = r
			t.learned = t.learned || r.To.Channel != ByPing
		}
	}
}

// inherit spares a receiver what is over, if the one that it replaces was told of that.
func (t *tracker) inherit(before, after []Receiver) {
	for _, r := range slices.Collect(maps.Values(t.told)) {
		i := slices.IndexFunc(after, func(to Receiver) bool { return to.Channel == r.To.Channel })
		if i < 0 || r.Firing || r.To.Channel == ByPing || !slices.Contains(before, r.To) {
			continue
		}
		r.To = after[i]
		if k := (recordKey{r.To, r.Fault.Key}); t.told[k].ID == "" {
			t.told[k], t.learned = r, true
		}
	}
}

// observe takes an observation, and returns how many faults were given up without being told.
func (t *tracker) observe(now time.Time, o Observation, receivers []Receiver) (dropped int) {
	previous, elapsed := t.now, now.Sub(t.now)
	t.now, t.seen = now, o
	var elsewhere []string
	for _, peer := range slices.Concat(o.Before, o.After) {
		t.merge(now, peer.Told)
		elsewhere = append(elsewhere, peer.Active...)
	}
	maps.DeleteFunc(t.told, func(_ recordKey, r Record) bool { return now.Sub(r.at) > maxRepeat+flapWindow })
	for k, r := range t.told { // told by another host, or before a restart
		if r.Firing && t.episodes[k.key] == nil && slices.Contains(receivers, k.to) {
			t.episodes[k.key] = &episode{Fault: r.Fault, first: r.at, lasted: now, doubted: now}
		}
	}
	for _, f := range o.Faults {
		e := cmp.Or(t.episodes[f.Key], &episode{first: now})
		if now.Sub(e.doubted) >= endQuiet {
			e.backAt = now
		}
		if e.gist() != f.gist() {
			e.gistSince = now
		}
		if e.Planned != "" && f.Planned == "" && !e.overruns(previous) {
			e.first = now
		}
		if e.sightings == 0 || f.Severity.Rank() > e.Severity.Rank() {
			e.severeSince, e.seenFor = now, 0
		} else {
			e.seenFor += elapsed
		}
		e.Fault, e.last, e.lasted, e.doubted, t.episodes[f.Key] = f, now, now, now, e
		e.sightings++
	}
	for key, e := range t.episodes {
		unknown := slices.Contains(o.Silent, e.Source) || slices.Contains(o.Silent, key) || o.Only != "" && e.Source != o.Only
		if !e.Event && (unknown || slices.Contains(elsewhere, key)) {
			e.lasted, e.doubted = now, now
		}
		if e.lasted.Before(now) {
			e.absentAt = now
		}
	}
	t.link()
	for key, e := range t.episodes {
		pending := slices.ContainsFunc(receivers, func(to Receiver) bool { _, due := t.notice(to, e); return due })
		tooBrief := !e.ripe() || e.sightings == 1
		mayAddUp := tooBrief && now.Sub(e.last) < e.Memory
		if !t.ended(e) || mayAddUp || pending && now.Sub(e.doubted) < retryFor {
			continue
		}
		delete(t.episodes, key)
		if pending {
			dropped++
			maps.DeleteFunc(t.told, func(k recordKey, _ Record) bool { return k.key == key })
		}
	}
	return dropped
}

// ends counts the recent ends of a fault.
func (t *tracker) ends(key string) (n int) {
	for k, r := range t.told {
		if k.key == key && (r.Firing || t.now.Sub(r.at) < flapWindow) {
			n = max(n, r.Ends)
		}
	}
	return n
}

func (t *tracker) ended(e *episode) bool {
	quiet := t.now.Sub(e.doubted)
	return quiet >= flapQuiet || quiet >= endQuiet && t.ends(e.Key) < flapEnds
}

// notice returns what a receiver has yet to learn about a fault.
func (t *tracker) notice(to Receiver, e *episode) (n Notice, due bool) {
	r, known := t.told[recordKey{to, e.Key}]
	n = Notice{Fault: e.Fault, State: Firing, Since: e.first, Flapping: t.ends(e.Key) >= flapEnds}
	ripe := e.ripe()
	untold := ripe && e.sightings > 1 && e.last.After(r.at)
	switch {
	case to.Channel == ByPing || to.Channel == e.Except:
		return n, false
	case e.Event:
		n.State = Happened
		return n, !known && ripe
	case t.ended(e):
		n.State, n.Flapping, n.Missed = Resolved, false, !r.Firing
		if r.Firing {
			n.Node, n.Text, n.Cause = r.Fault.Node, r.Fault.Text, r.Fault.Cause // the fault may have moved since it was told
		}
		return n, r.Firing || untold && !e.explained
	case r.Firing:
		n.Worse = ripe && e.Severity.Rank() > r.Fault.Severity.Rank()
		relapse := e.backAt.After(r.at) && t.now.Sub(e.backAt) >= endQuiet && t.now.Sub(r.at) >= flapQuiet/3
		followsPlan := r.Fault.Planned != "" && e.Planned == "" && e.absentAt.After(r.at) // whose end was too brief to be told
		n.Repeated = !relapse && !followsPlan
		if followsPlan {
			n.Since = e.severeSince
		}
		due = n.Worse || relapse || t.now.Sub(r.at) >= t.repeat
		n.Changed = !due && e.Planned == "" && r.Changes < maxChanges && t.now.Sub(r.at) >= changeQuiet && t.now.Sub(e.gistSince) >= 2*endQuiet && e.gist() != r.Fault.gist()
		return n, e.last.Equal(t.now) && (due || n.Changed)
	}
	if !t.sees(e) { // its source cannot be asked
		n.Meaning = "As of " + e.last.UTC().Format(time.TimeOnly+" MST") + ", which may have changed: " + n.Meaning
		untold = untold && e.Planned == ""
	}
	return n, untold && e.lasted.Equal(t.now) // otherwise it is told with its end
}

// due returns what this host should send now: the most urgent incident first, and each cause before
// its symptoms. For the uptime service that is one notice or none.
func (t *tracker) due(to Receiver) []Notice {
	incidents := map[string][]Notice{}
	for key, e := range t.episodes {
		if e.Cause != "" && t.episodes[e.Cause] != nil {
			continue
		}
		if notices := t.incidentNotices(to, e); len(notices) > 0 {
			incidents[key] = notices
		}
	}
	if to.Channel == ByPing && t.seen.Unhealthy == "" && t.now.Sub(t.told[recordKey{to, pingKey}].at) >= pingEvery-Interval/2 {
		incidents[pingKey] = []Notice{{Fault: Fault{Key: pingKey, Event: true}, State: Happened}}
	}
	maps.DeleteFunc(t.dueSince, func(k recordKey, _ time.Time) bool { return k.to == to && incidents[k.key] == nil })
	var ready [][]Notice
	for _, key := range slices.Sorted(maps.Keys(incidents)) {
		k := recordKey{to, key}
		if t.dueSince[k].IsZero() {
			t.dueSince[k] = t.now
		}
		if t.hasTurn(k) {
			ready = append(ready, incidents[key])
		}
	}
	slices.SortStableFunc(ready, func(a, b []Notice) int { return mostUrgent(b).urgency() - mostUrgent(a).urgency() })
	return slices.Concat(ready...)
}

func (n Notice) urgency() int {
	if n.State == Resolved {
		return -1
	}
	return n.Severity.Rank()
}

func mostUrgent(notices []Notice) Notice {
	return slices.MaxFunc(notices, func(a, b Notice) int { return a.urgency() - b.urgency() })
}

// delivered records notices that were due at the given time. host makes the record's ID unique.
func (t *tracker) delivered(to Receiver, notices []Notice, at time.Time, host string) {
	for _, n := range notices {
		k := recordKey{to, n.Key}
		r := Record{ID: fmt.Sprintf("%s/%d", host, at.UnixNano()), To: to, Fault: n.Fault, Firing: n.State == Firing, at: at}
		if old := t.told[k]; old.Firing || at.Sub(old.at) < flapWindow {
			r.Ends = old.Ends
		}
		if n.State == Resolved && n.Cause == "" && n.Planned == "" { // only a cause flaps
			r.Ends++
		} else if n.Changed {
			r.Changes = t.told[k].Changes + 1
		}
		t.told[k] = r
		delete(t.dueSince, k)
	}
}

// records returns the ledger as of now.
func (t *tracker) records(now time.Time) (all []Record) {
	for _, r := range t.told {
		r.Age = now.Sub(r.at)
		if !r.Firing { // only its key matters
			r.Fault = Fault{Key: r.Fault.Key}
		}
		all = append(all, r)
	}
	return all
}

func (t *tracker) active() (keys []string) {
	for _, f := range t.seen.Faults {
		keys = append(keys, f.Key)
	}
	return keys
}
