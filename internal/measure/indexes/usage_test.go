package indexes

import (
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
)

const day = 24 * time.Hour

var newYear = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

// member is a server with one index, and its agent's record.
type member struct {
	scans, generation int64
	usage             Usage
}

func (m *member) read(at time.Time) {
	m.usage = m.usage.after(reading{At: at, Generation: strconv.FormatInt(m.generation, 10), Counting: true, Counters: []counter{{OID: 1, Scans: m.scans}}})
}

func (m *member) survey(name string) Survey {
	return Survey{Server: name, Usage: map[string]Usage{"app": m.usage}}
}

func judge(surveys ...Survey) Report {
	surveys[0].Droppable = []Droppable{{1, Finding{Kind: Unused, Database: "app", Index: "i", SQL: []string{"DROP"}}}}
	return Combine(newYear, surveys...)
}

func advisesDrop(r Report) bool { return len(r.Findings) == 1 && len(r.Findings[0].SQL) > 0 }

// TestAUsedIndexNeverLooksUnused scans, loses counters and skips readings at random, on three members.
func TestAUsedIndexNeverLooksUnused(t *testing.T) {
	drops := 0
	for seed := range uint64(40) {
		random, members := rand.New(rand.NewPCG(seed, 0)), make([]member, 3)
		var lastScan time.Time
		for at := newYear; at.Before(newYear.Add(150 * day)); at = at.Add(time.Hour) {
			m := &members[random.IntN(len(members))]
			if random.IntN(900) == 0 {
				m.scans, lastScan = m.scans+1, at.Add(-time.Minute)
			}
			if lastScan.After(at.Add(-time.Hour)) && random.IntN(2) == 0 || random.IntN(3000) == 0 {
				m.scans, m.generation = 0, m.generation+1
			}
			if random.IntN(10) == 0 {
				continue
			}
			var surveys []Survey
			for i := range members {
				members[i].read(at)
				surveys = append(surveys, members[i].survey(strconv.Itoa(i)))
			}
			r := judge(surveys...)
			if len(r.Findings) > 0 && r.Findings[0].UnusedSince.Before(lastScan) || advisesDrop(r) && at.Sub(lastScan) < dropAfter {
				t.Fatalf("seed %d: at %v, after a scan at %v: %+v", seed, at, lastScan, r.Findings)
			}
			if advisesDrop(r) {
				drops++
			}
		}
	}
	if drops == 0 {
		t.Error("no drop was ever advised")
	}
}

func TestWhatADropNeeds(t *testing.T) {
	watched := func(length, step time.Duration) *member {
		m := &member{}
		for at := newYear; !at.After(newYear.Add(length)); at = at.Add(step) {
			m.read(at)
		}
		return m
	}
	old := watched(35*day, time.Hour)
	if r := judge(old.survey("a"), old.survey("b")); !advisesDrop(r) || r.Findings[0].Evidence != "No scan on a, b since Jan 1, 2027 00:00 UTC, in 35 days of counters." {
		t.Errorf("after 35 days: %+v", r)
	}
	next := reading{At: old.usage.ReadAt.Add(time.Hour), Generation: "0", Counting: true, Counters: []counter{{OID: 1}}}
	left, uncounted := next, next
	left.Members, uncounted.Counting = "fewer", false
	for name, other := range map[string]Survey{
		"34 days":                       watched(34*day, time.Hour).survey("b"),
		"a server that was stopped":     watched(40*day, 40*day).survey("b"),
		"a member that does not answer": {Server: "b", Error: "timed out"},
		"a database that was not read":  {Server: "b"},
		"a member that has left":        (&member{usage: old.usage.after(left)}).survey("b"),
		"track_counts is off":           (&member{usage: old.usage.after(uncounted)}).survey("b"),
	} {
		if r := judge(old.survey("a"), other); advisesDrop(r) {
			t.Errorf("%s: %+v", name, r.Findings)
		}
	}
}

func TestOneServersOwnCounters(t *testing.T) {
	for name, c := range map[string]struct {
		counter          counter
		replicated, drop bool
	}{
		"never scanned":     {drop: true},
		"with standbys":     {replicated: true},
		"scanned some time": {counter: counter{Scans: 1}},
		"scanned long ago":  {counter: counter{Scans: 1, LastScan: newYear.Add(-40 * day)}, drop: true},
		"scanned lately":    {counter: counter{Scans: 1, LastScan: newYear.Add(-30 * day)}},
	} {
		c.counter.OID = 1
		usage := reading{At: newYear, Since: newYear.Add(-50 * day), Counting: true, Counters: []counter{c.counter}}.unrecorded()
		if r := judge(Survey{Unrecorded: true, Replicated: c.replicated, Usage: map[string]Usage{"app": usage}}); advisesDrop(r) != c.drop {
			t.Errorf("%s: %+v", name, r.Findings)
		}
	}
}

func TestTextsShowNoValue(t *testing.T) {
	for sql, want := range map[string]string{
		"/* user:hunter2 */ SELECT \"it's\", t1.a\nFROM t1 WHERE b = $1 -- hunter2\nLIMIT 21": `SELECT "it's", t1.a FROM t1 WHERE b = ? LIMIT ?`,
		"SELECT a FROM t WHERE b = 'hunter2'":                                                 "SELECT a FROM t WHERE b = ?",
		"SELECT $x$ hunter2 $x$":                                                              "SELECT ?",
		"SELECT a /* /* */ hunter2 */":                                                        "SELECT a",
		"SELECT a /* hunter2":                                                                 "SELECT a",
	} {
		if got := diagnose.UsageText(sql); got != want {
			t.Errorf("%s became %s", sql, got)
		}
	}
	text := Report{Findings: []Finding{{Kind: Unused, Index: "\x1b[2J", SQL: []string{"DROP INDEX \"a\x1b\\\";"}}}}.Text(1)
	if strings.Contains(text, "\x1b") || !strings.Contains(text, `DROP INDEX U&"a\+00001B\+00005C";`) {
		t.Errorf("%q", text)
	}
}
