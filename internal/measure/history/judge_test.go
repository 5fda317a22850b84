package history

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
)

// load is a steady state of a server.
type load struct {
	sessions    int
	typ, event  string
	tps         float64
	statementsS float64          // the age of the statements at the start
	totals      []diagnose.Usage // of each window
}

// windows judges n windows of each load in turn, and adds them up.
func windows(n int, loads ...load) Period {
	j, at := judge{member: "a"}, epoch
	s := newSum(Span{epoch, epoch.Add(time.Duration(n*len(loads)) * diagnose.WindowLength)}, diagnose.WindowLength)
	for _, l := range loads {
		for i := range n {
			e := diagnose.Evidence{Started: at, Recorded: true, Server: diagnose.Server{Role: "primary", Major: 17},
				Begin: &diagnose.Snapshot{}, End: &diagnose.Snapshot{At: diagnose.WindowLength}, Host: &diagnose.HostEvidence{Cores: 4},
				Ticks: []diagnose.Tick{{}, {At: diagnose.WindowLength, Xacts: 10 * l.tps}}}
			for second := 1; second <= 10; second++ {
				g := diagnose.Group{Backend: "client backend", State: "active", Type: l.typ, Event: l.event, N: l.sessions}
				e.Samples = append(e.Samples, slices.Repeat([]diagnose.Sample{{At: time.Duration(second) * time.Second, Groups: []diagnose.Group{g}}}, 4)...)
				x := diagnose.Activity{Part: diagnose.CPU, Session: diagnose.Session{PID: 9, State: "active", Statement: "SELECT f(…)"}}
				if l.tps == 0 {
					x.StateS = l.statementsS + float64(10*i+second)
				}
				e.Activity = append(e.Activity, slices.Repeat([]diagnose.Activity{x}, l.sessions))
			}
			s.add(j.period(diagnose.Window{From: at, To: at.Add(diagnose.WindowLength), Evidence: e, HasTotals: true, Statements: l.totals}))
			at = at.Add(diagnose.WindowLength)
		}
	}
	return Merge(Request{s.Span}, s.result())
}

func TestIncidentOrOrdinaryDay(t *testing.T) {
	idle, ordinary := load{}, load{sessions: 2, typ: "IPC", event: "SyncRep", tps: 1000}
	calls := func(lookups, lookupMs, others float64) load {
		return load{tps: (lookups + others) / 10, totals: []diagnose.Usage{
			{Text: "lookup", Calls: lookups, Ms: lookups * lookupMs}, {Text: "b", Calls: others / 2, Ms: others / 20}, {Text: "c", Calls: others / 2, Ms: others / 20}}}
	}
	usual := calls(100, 0.1, 600)
	for name, c := range map[string]struct {
		loads []load
		want  string
	}{
		"an idle night":                  {[]load{idle, idle}, ""},
		"a steady load":                  {[]load{ordinary, ordinary}, ""},
		"N+1 queries":                    {[]load{usual, calls(50000, 0.1, 600), usual}, CauseSurge},
		"a worse plan in a quiet server": {[]load{usual, calls(100, 30, 600), usual}, CauseSlower},
		"the morning's traffic":          {[]load{usual, calls(5000, 0.15, 30000)}, ""},
		"a little more":                  {[]load{ordinary, {sessions: 4, typ: "IPC", event: "SyncRep", tps: 2000}}, ""},
		"a spike":                        {[]load{ordinary, {sessions: 7, typ: "IO", event: "DataFileRead", tps: 1000}, ordinary}, diagnose.CauseReads},
		"slow from the start":            {[]load{{sessions: 1, typ: "IO", event: "DataFileRead", tps: 3}}, diagnose.CauseReads},
		"a statement that goes on":       {[]load{idle, {sessions: 1, statementsS: -5}, idle}, diagnose.CauseLongStatement},
		"a queue that never clears":      {[]load{{sessions: 30, typ: "Lock", event: "tuple", tps: 1000}}, diagnose.CauseRowLocks},
	} {
		p := windows(6, c.loads...)
		var got []string
		for _, i := range p.Incidents {
			got = append(got, i.Cause)
			if i.Length() < 55*time.Second || i.Length() > time.Minute || strings.Contains(i.Advice, "_backend(9)") {
				t.Errorf("%s: an incident of a minute is %+v", name, i)
			}
		}
		if strings.Join(got, ", ") != c.want {
			t.Errorf("%s: the incidents are %q, want %q", name, got, c.want)
		}
	}
}

func TestGaps(t *testing.T) {
	at := func(s int) time.Time { return epoch.Add(time.Duration(s) * time.Second) }
	q := Request{Span{at(0), at(600)}}
	p := Merge(q, Period{Recorded: []Span{{at(60), at(200)}}}, Period{Recorded: []Span{{at(203), at(300)}, {at(400), at(590)}}})
	if got, want := p.Gaps(at(600)), []Span{{at(0), at(60)}, {at(300), at(400)}}; !slices.Equal(got, want) {
		t.Errorf("gaps %v, want %v", got, want)
	}
}

func TestRankFindsWhatBecameSlower(t *testing.T) {
	st := &Store{Dir: t.TempDir()}
	for m := range 20 {
		p := window(epoch.Add(time.Duration(m)*time.Minute), time.Minute, "SELECT steady", "SELECT regressed")
		p.Statements[0].Ms = 900
		if m >= 12 {
			p.Statements[1].Ms = 400
		}
		check(t, st.Append(p))
	}
	ask := func(_ context.Context, q Request) (Period, error) { return st.Read(q) }
	for _, since := range []time.Duration{12 * time.Minute, -time.Hour} {
		r, err := Rank(t.Context(), ask, Span{epoch.Add(since), epoch.Add(20 * time.Minute)})
		check(t, err)
		if r.Statements[0].Text != "SELECT steady" || len(r.Slower) != 1 || r.Slower[0].Text != "SELECT regressed" || r.Slower[0].BeforeMs != 2 {
			t.Errorf("since %v: %+v, slower %+v", since, r.Statements, r.Slower)
		}
	}
}

func TestConnectionLimitBlamesThoseWhoFilledIt(t *testing.T) {
	s := newSum(Span{epoch, epoch.Add(time.Minute)}, diagnose.WindowLength)
	for n, session := range []diagnose.Session{{Application: "leak", Count: 85}, {Application: "web", Count: 4}} {
		at := epoch.Add(time.Duration(n) * diagnose.WindowLength)
		f := diagnose.Finding{Cause: diagnose.CauseConnections, Sessions: []diagnose.Session{session}}
		s.addIncident(acuteIncident(Incident{Span: Span{at, at.Add(diagnose.WindowLength)}}, f, float64(n)))
	}
	if got := s.result().Incidents; len(got) != 1 || got[0].Sessions[0].Application != "leak" {
		t.Errorf("%+v", got)
	}
}

func TestTwoSlowerStatementsAreTwoIncidents(t *testing.T) {
	totals := func(aMs, bMs float64) load {
		return load{tps: 20, totals: []diagnose.Usage{{Text: "SELECT a", Calls: 100, Ms: 100 * aMs}, {Text: "SELECT b", Calls: 100, Ms: 100 * bMs}}}
	}
	p := windows(3, totals(1, 1), totals(90, 1), totals(1, 50))
	if len(p.Incidents) != 2 || p.Incidents[0].Statement() != "SELECT a" || p.Incidents[1].Statement() != "SELECT b" {
		t.Errorf("%+v", p.Incidents)
	}
	moment := Period{Span: p.Incidents[1].Widened(15 * time.Second)}
	moment.CompleteIncidents(p)
	if moment.Incidents[0].Statement() != "SELECT b" {
		t.Errorf("the moment of b leads with %+v", moment.Incidents[0])
	}
}

func TestPlanningIsToldFromExecution(t *testing.T) {
	for executedMs, want := range map[float64]bool{300: true, 11000: false} {
		i := Incident{Finding: diagnose.Finding{Cause: diagnose.CauseCPUWork}}
		scene{statements: []diagnose.Usage{{Text: "SELECT ?", Calls: 30, Ms: executedMs}, {Text: "SELECT ?", SampledS: 12}}}.addStatementEvidence(&i)
		if strings.Contains(i.Text, "planning") != want {
			t.Errorf("%v ms: %+v", executedMs, i)
		}
	}
}
