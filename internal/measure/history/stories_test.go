package history

import (
	"compress/gzip"
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
)

func during(from, to int, cause string, cost float64, sessions ...diagnose.Session) Incident {
	return Incident{Span: Span{epoch.Add(time.Duration(from) * time.Second), epoch.Add(time.Duration(to) * time.Second)}, Member: "a", Cost: cost,
		Finding: diagnose.Finding{Cause: cause, Text: cause + ".", Sessions: sessions}}
}

func (i Incident) acute(stalls bool) Incident {
	i.Acute, i.Stalls = true, stalls
	return i
}

func (i Incident) ofStatement() Incident {
	i.Changed = true
	return i
}

func TestStories(t *testing.T) {
	holder, queue := diagnose.Session{PID: 7, State: "idle in transaction"}, diagnose.Session{Statement: "SELECT * FROM jobs LIMIT ?"}
	sampled, active := diagnose.Session{Statement: "SELECT * FROM jobs LIMIT …"}, diagnose.Session{PID: 9, Count: 90, State: "active"}
	for want, incidents := range map[string][]Incident{
		"vacuum held back (cpu saturation, vacuum behind); slow flush ()": {
			during(1000, 1060, diagnose.CauseFlush, 70),
			during(0, 3000, diagnose.CauseIdleInTransaction, 600, holder).acute(false), during(900, 3000, diagnose.CauseCPU, 9000, sampled),
			during(600, 900, diagnose.CauseVacuum, 100, holder, queue).acute(false).ofStatement(), during(1500, 1600, diagnose.CauseScans, 500, sampled),
			during(2000, 2500, diagnose.CauseVacuumBehind, 50)},
		"row locks (connection limit, rollbacks)": {
			during(0, 60, diagnose.CauseRowLocks, 900, holder).acute(true), during(20, 60, diagnose.CauseConnections, 950, active).acute(true),
			during(20, 60, diagnose.CauseRollbacks, 700), during(60, 70, CauseLoad, 30), during(0, 60, diagnose.CauseIdleInTransaction, 12, holder).acute(false)},
		// A session that only lies about explains nothing, and neither does a moment of a long shortage.
		"cpu saturation (); idle in transaction (); long statement ()": {
			during(0, 3000, diagnose.CauseCPU, 9000), during(0, 3000, diagnose.CauseIdleInTransaction, 600, holder).acute(false),
			during(100, 120, diagnose.CauseLongStatement, 80, diagnose.Session{PID: 8, Statement: "SELECT f()"}).acute(true)},
		"connection limit (); missing index ()": {
			during(0, 60, CauseMissingIndex, 100, queue).ofStatement(), during(0, 60, diagnose.CauseConnections, 200, diagnose.Session{PID: 9, State: "idle"}).acute(true)},
		"rollbacks (connection per request)": {during(0, 60, diagnose.CauseRollbacks, 70), during(0, 60, diagnose.CauseLogins, 100).acute(true),
			during(500, 530, diagnose.CauseConnections, 6).acute(false)},
		"bulk write (replication lag)":      {during(0, 60, CauseBulkWrite, 100, queue).ofStatement(), during(30, 300, diagnose.CauseLag, 54).acute(false)},
		"plan change (); cpu saturation ()": {during(0, 60, CausePlanChange, 100, queue).ofStatement(), during(600, 660, diagnose.CauseCPU, 90, sampled)},
	} {
		var got []string
		for _, i := range stories(incidents) {
			var effects []string
			for _, e := range i.Effects {
				effects = append(effects, e.Cause)
			}
			slices.Sort(effects)
			got = append(got, i.Cause+" ("+strings.Join(effects, ", ")+")")
		}
		if strings.Join(got, "; ") != want {
			t.Errorf("the stories are %q, want %q", got, want)
		}
	}
}

func TestStoriesLoseNoCostAndNoDanger(t *testing.T) {
	dangers := []string{diagnose.CauseWraparound, diagnose.CauseDiskSpace, diagnose.CauseArchiver, diagnose.CauseSlot}
	causes := slices.Concat(dangers, writers, aftermath, stoppers, ofLocks, ofOwnWork, []string{CauseLoad, CauseMissingIndex, diagnose.CauseLogins})
	rapid.Check(t, func(t *rapid.T) {
		var incidents []Incident
		var cost float64
		for range rapid.IntRange(1, 12).Draw(t, "count") {
			from := rapid.IntRange(0, 30).Draw(t, "from")
			i := during(10*from, 10*(from+rapid.IntRange(1, 30).Draw(t, "length")), rapid.SampledFrom(causes).Draw(t, "cause"), float64(rapid.IntRange(30, 199).Draw(t, "cost")))
			if slices.Contains(dangers, i.Cause) || rapid.Bool().Draw(t, "acute") {
				i = i.acute(rapid.Bool().Draw(t, "stalls"))
			}
			incidents, cost = append(incidents, i), cost+i.Cost
		}
		joined := stories(incidents)
		for _, i := range joined {
			cost -= i.Cost
		}
		for _, danger := range dangers {
			has := func(i Incident) bool { return i.Cause == danger }
			if slices.ContainsFunc(incidents, has) != slices.ContainsFunc(joined, has) {
				t.Fatalf("%s became an effect in %+v", danger, joined)
			}
		}
		if cost != 0 {
			t.Fatalf("the stories lack a cost of %v", cost)
		}
	})
}

func TestAnEndedIncidentIsPast(t *testing.T) {
	i := during(0, 60, diagnose.CauseRowLocks, 1, diagnose.Session{PID: 7, State: "idle in transaction"})
	i.Text, i.Advice = "Pid 7 holds a lock that blocks 3 sessions.", "Release its locks, or run SELECT pg_terminate_backend(PID)."
	for after, isPast := range map[time.Duration]bool{5 * time.Second: false, time.Hour: true} {
		p := Period{Incidents: []Incident{i}}
		p.Age(i.To.Add(after))
		if got := p.Incidents[0]; strings.Contains(got.Text, "held") != isPast || strings.Contains(got.Advice, "terminate") == isPast {
			t.Errorf("after %v: %s %s", after, got.Text, got.Advice)
		}
	}
}

// The file has the windows' incidents of faults that were staged on a local cluster. Its causes are model-labelled.
func TestRecordedStories(t *testing.T) {
	file, err := os.Open("testdata/recorded.jsonl.gz")
	check(t, err)
	defer func() { _ = file.Close() }()
	zip, err := gzip.NewReader(file)
	check(t, err)
	count := 0
	for lines := json.NewDecoder(zip); lines.More(); count++ {
		var recorded struct {
			Story, Cause string
			Period       Period
		}
		check(t, lines.Decode(&recorded))
		got := Merge(Request{recorded.Period.Span}, recorded.Period).Incidents
		first := append(got, Incident{})[0]
		repeats := slices.ContainsFunc(got[min(1, len(got)):], func(i Incident) bool { return i.Cause == first.Cause })
		if first.Cause != recorded.Cause || repeats {
			t.Errorf("%s: want one incident of %q first, got %s", recorded.Story, recorded.Cause, describe(got...))
		}
	}
	if count < 45 {
		t.Errorf("the file has only %d stories", count)
	}
}
