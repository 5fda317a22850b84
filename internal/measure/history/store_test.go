package history

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
)

var epoch = time.Date(2026, 3, 1, 22, 0, 0, 0, time.UTC)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// window has one active session, and one call of each statement.
func window(from time.Time, length time.Duration, statements ...string) Period {
	p := Period{Span: Span{from, from.Add(length)}}
	p.Recorded = []Span{p.Span}
	p.Points = []Point{{Unix: from.Unix(), PrimaryS: length.Seconds(), Load: map[string]float64{diagnose.CPU: length.Seconds()}}}
	for _, text := range statements {
		p.Statements = append(p.Statements, Statement{Usage: diagnose.Usage{Text: text, Database: "shop", Calls: 1, Ms: 2}})
	}
	return p
}

func lockIncident(span Span, waitedS float64) Incident {
	sessions := []diagnose.Session{{PID: 7, Statement: "LOCK t"}}
	return Incident{Span: span, Member: "a", Acute: true, Cost: 10, Weight: waitedS, Finding: diagnose.Finding{Cause: diagnose.CauseRowLocks, Text: fmt.Sprint(waitedS), Sessions: sessions}}
}

func totals(p Period) (load, calls float64) {
	for _, at := range p.Points {
		load += at.Load[diagnose.CPU]
	}
	for _, s := range p.Statements {
		calls += s.Calls
	}
	return load, calls
}

// TestEverySpanAddsUp compares spans of all lengths, which read different files, with what was appended.
func TestEverySpanAddsUp(t *testing.T) {
	t.Parallel()
	const minutes = 3 * 24 * 60
	st, rng := &Store{Dir: t.TempDir()}, rand.New(rand.NewPCG(1, 2))
	at := func(minute int) time.Time { return epoch.Add(time.Duration(minute) * time.Minute) }
	for m := range minutes {
		p := window(at(m), time.Minute, "SELECT ?", fmt.Sprint("SELECT ", m%700))
		if m >= 118 && m < 122 { // around midnight
			p.Incidents = []Incident{lockIncident(p.Span, float64(m))}
		}
		check(t, st.Append(p))
		if rng.IntN(500) == 0 { // a restart
			check(t, st.Close())
			st = &Store{Dir: st.Dir}
		}
	}
	for range 40 {
		from := rng.IntN(minutes)
		to := from + 1 + rng.IntN(min(minutes-from, 1<<rng.IntN(14)))
		p, err := st.Read(Request{Span{at(from), at(to)}})
		check(t, err)
		if load, calls := totals(p); load != float64(60*(to-from)) || calls != float64(2*(to-from)) || len(p.Gaps(at(minutes+1))) > 0 || len(p.Points) > mostPoints+1 {
			t.Errorf("minutes %d to %d have the load %v, %v calls, %d points and the gaps %v", from, to, load, calls, len(p.Points), p.Gaps(at(minutes+1)))
		}
	}
	p, err := st.Read(Request{Span{at(-minutes), at(minutes)}})
	check(t, err)
	if _, calls := totals(p); calls != 2*minutes || len(p.Incidents) != 1 || p.Incidents[0].Span != (Span{at(118), at(122)}) || p.Incidents[0].Text != "121" {
		t.Errorf("all of it has %v calls and the incidents %+v", calls, p.Incidents)
	}
}

func TestDamageCostsOnlyItsFile(t *testing.T) {
	t.Parallel()
	st := &Store{Dir: t.TempDir()}
	for m := range 180 {
		check(t, st.Append(window(epoch.Add(time.Duration(m)*time.Minute), time.Minute)))
	}
	l, err := list(st.Dir)
	check(t, err)
	// A power cut empties a summary, and cuts the newest file short.
	check(t, os.Truncate(filepath.Join(st.Dir, l.summaries[hourName(epoch)]), 0))
	info, err := st.file.Stat()
	check(t, err)
	check(t, st.file.Truncate(info.Size()-8))
	st = &Store{Dir: st.Dir}
	check(t, st.Append(window(epoch.Add(time.Hour), time.Minute))) // and the clock is set back
	p, err := st.Read(Request{Span{epoch, epoch.Add(12 * time.Hour)}})
	check(t, err)
	if load, _ := totals(p); load != 180*60 {
		t.Errorf("%v minutes are left, want 179 and the new one", load/60)
	}
}

// tenants returns the statements of 200 databases in one window. Each has 25, a fifth of them its own.
func tenants(rng *rand.Rand, p Period) Period {
	for database := range 200 {
		for n := range 25 {
			text := fmt.Sprintf("SELECT %s FROM table_%d WHERE id = ?", strings.Repeat(fmt.Sprintf("column_%d, ", n), 20), n+database*(n/20)*100)
			u := diagnose.Usage{Text: text, Database: fmt.Sprint("tenant", database), Role: "app", Calls: float64(1 + rng.IntN(1000)), Rows: float64(rng.IntN(1e5))}
			u.Ms, u.ReadPages, u.WALBytes = rng.Float64()*u.Calls, float64(rng.IntN(1e4)), float64(rng.IntN(1e7))
			p.Statements = append(p.Statements, Statement{Usage: u})
		}
	}
	return p
}

func sizeOf(t testing.TB, dir string) (bytes int64) {
	entries, err := os.ReadDir(dir)
	check(t, err)
	for _, e := range entries {
		info, err := e.Info()
		check(t, err)
		bytes += info.Size()
	}
	return bytes
}

func TestTwoHundredDatabasesStayWithinTheLimit(t *testing.T) {
	t.Parallel()
	const limit, hours = 256 << 10, 8
	st, rng := &Store{Dir: t.TempDir(), Limit: func() int64 { return limit }}, rand.New(rand.NewPCG(3, 4))
	var appended float64
	for n := range 2 * hours {
		p := tenants(rng, window(epoch.Add(time.Duration(n)*30*time.Minute), 30*time.Minute))
		_, calls := totals(p)
		appended += calls
		check(t, st.Append(p))
		if size := sizeOf(t, st.Dir); size > limit {
			t.Fatalf("after %d windows, the history takes %d bytes", n, size)
		}
	}
	p, err := st.Read(Request{Span{epoch, epoch.Add(hours * time.Hour)}})
	check(t, err)
	l, err := list(st.Dir)
	check(t, err)
	if load, calls := totals(p); load != hours*3600 || math.Abs(calls-appended) > 0.5 || l.details[hourName(epoch)] != nil {
		t.Errorf("without its oldest details %q, it has %v hours and %v of %v calls", l.details[hourName(epoch)], load/3600, calls, appended)
	}
}

func TestRetention(t *testing.T) {
	t.Parallel()
	st := &Store{Dir: t.TempDir()}
	for n := range 20 {
		check(t, st.Append(window(epoch.Add(time.Duration(n)*day), time.Minute)))
	}
	p, err := st.Read(Request{Span{epoch, epoch.Add(20 * day)}})
	check(t, err)
	if len(p.Recorded) != 15 || !p.Recorded[0].From.Equal(epoch.Add(5*day)) {
		t.Errorf("it has kept %v", p.Recorded)
	}
}

// TestFormat1 reads files as a release wrote them.
func TestFormat1(t *testing.T) {
	p, err := (&Store{Dir: "testdata/format1"}).Read(Request{Span{time.Unix(0, 0), time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)}})
	check(t, err)
	if _, calls := totals(p); calls == 0 || len(p.Incidents) == 0 || p.Incidents[0].Statement() == "" || len(p.Events) == 0 || p.Statements[0].Text == "" {
		t.Errorf("it reads as %+v", p)
	}
}

func FuzzReadPeriods(f *testing.F) {
	var seed bytes.Buffer
	out, err := newFileWriter(&seed)
	check(f, err)
	p := window(epoch, time.Minute, "SELECT ?")
	p.Incidents = []Incident{lockIncident(p.Span, 1)}
	check(f, out.write(p))
	f.Add(seed.Bytes())
	f.Fuzz(func(t *testing.T, data []byte) {
		s := newSum(p.Span, time.Minute)
		_, _ = readPeriods(bytes.NewReader(data), s.add)
		if got := s.result(); len(got.Incidents) > mostIncidents || len(got.Statements) > mostStatements+1 {
			t.Errorf("%d incidents and %d statements", len(got.Incidents), len(got.Statements))
		}
	})
}

// BenchmarkFourteenDays reads the whole history of 200 busy databases, which have an incident each hour.
func BenchmarkFourteenDays(b *testing.B) {
	st, rng := &Store{Dir: b.TempDir()}, rand.New(rand.NewPCG(5, 6))
	var minutes [7][]Statement
	for i := range minutes {
		set := statementSet{}
		set.add(tenants(rng, Period{}).Statements)
		minutes[i] = set.costliest()
	}
	end := epoch.Add(Retention + 90*time.Minute)
	for n, at := 0, epoch; at.Before(end); n, at = n+1, at.Add(diagnose.WindowLength) {
		p := window(at, diagnose.WindowLength)
		for _, part := range diagnose.PartNames() {
			p.Points[0].Load[part] = rounded(10 * rng.Float64())
		}
		p.Busiest = new(lockIncident(p.Span, rng.Float64()))
		if n%6 == 0 {
			p.Statements = minutes[n%7]
		}
		if n%360 == 0 {
			p.Incidents = []Incident{*p.Busiest}
		}
		check(b, st.Append(p))
	}
	for b.Loop() {
		_, err := st.Read(Request{Span{end.Add(-Retention), end}})
		check(b, err)
	}
	b.ReportMetric(float64(sizeOf(b, st.Dir))/(1<<20), "MB")
}

// Release 1.1 has stored these values, and its members still answer with them.
func TestStoredValuesAreMasked(t *testing.T) {
	t.Parallel()
	const statement = `SET app.user = "alice@example.com"`
	old := func() Period {
		p := window(epoch, time.Minute, statement, `SET app.user = alice`, `SET app.user = "alice@exa…`)
		i := lockIncident(p.Span, 1)
		i.Sessions[0].Statement = statement
		i.Text = "Maintenance has been running for 1 min (pid 7, application psql, role app): " + statement + "; VACUUM t"
		p.Incidents, p.Busiest = []Incident{i}, &i
		return p
	}
	st, q := &Store{Dir: t.TempDir()}, Request{Span{epoch, epoch.Add(time.Hour)}}
	check(t, st.Append(old()))
	check(t, st.Close())
	read, err := st.Read(q)
	check(t, err)
	for source, p := range map[string]Period{"file": read, "member": Merge(q, old())} {
		text, err := json.Marshal(p)
		check(t, err)
		if bytes.Contains(text, []byte("alice")) || !bytes.Contains(text, []byte("VACUUM t")) {
			t.Errorf("from a %s: %s", source, text)
		}
		if len(p.Statements) != 1 || p.Statements[0].Text != "SET app.user = ?" || p.Statements[0].Calls != 3 {
			t.Errorf("from a %s: %+v", source, p.Statements)
		}
	}
}
